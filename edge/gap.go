package edge

// Gap is a range of messages that a reserved subscription will never bring where they
// were to go. It stands in the cursor from the commit that drops them until its holder has
// told of it.
type Gap struct {
	First uint64     `json:"f"` // topic-wide indexes of messages, both included
	Last  uint64     `json:"l"`
	Bytes int64      `json:"b"` // about, as stored
	Why   DropReason `json:"w"`
	// Unsure is behind those that may have been brought all the same: their consumer had them when it
	// went. Up to First there are none.
	Unsure uint64 `json:"u,omitempty"`
}

// Messages is how many are missing.
func (g *Gap) Messages() int64 { return int64(g.Last - g.First + 1) }

// DropReason is why messages are dropped.
type DropReason int

// The reasons.
const (
	DropFull       DropReason = iota // the oldest gave way to new ones
	DropAge                          // they became too old
	DropSkip                         // somebody has let them be skipped or expire
	DropSeek                         // somebody has moved the subscription
	DropDamage                       // they cannot be read any more
	DropDeleted                      // somebody has deleted the topic
	NumDropReasons                   // how many reasons there are
)

// String is the reason's name in stats and for whoever is told.
func (l DropReason) String() string {
	return [...]string{"full", "expired", "skipped", "moved", "damaged", "deleted"}[l]
}
