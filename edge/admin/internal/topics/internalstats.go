package topics

import (
	"fmt"
	"net/http"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
)

// internalStats describes the ledgers and cursors of a topic. Fields that concern BookKeeper have
// their idle values. As in Pulsar, the open ledger appears in Ledgers with 0 entries, and
// CurrentEntries and CurrentSize describe it.
type internalStats struct {
	// EntriesAdded counts since the topic was created.
	EntriesAdded      int64  `json:"entriesAddedCounter"`
	Entries           int64  `json:"numberOfEntries"`
	Size              int64  `json:"totalSize"`
	CurrentEntries    int64  `json:"currentLedgerEntries"`
	CurrentSize       int64  `json:"currentLedgerSize"`
	LastLedgerCreated string `json:"lastLedgerCreatedTimestamp"`
	// cursors that have consumers and have read everything
	WaitingCursors  int                    `json:"waitingCursorsCount"`
	PendingAdds     int                    `json:"pendingAddEntriesCount"`
	LastConfirmed   string                 `json:"lastConfirmedEntry"` // "ledger:entry"
	State           string                 `json:"state"`
	Ledgers         []ledgerInfo           `json:"ledgers"`
	Cursors         map[string]cursorStats `json:"cursors"`
	SchemaLedgers   []ledgerInfo           `json:"schemaLedgers"`
	CompactedLedger ledgerInfo             `json:"compactedLedger"`
}

type ledgerInfo struct {
	ID              int64 `json:"ledgerId"`
	Entries         int64 `json:"entries"`
	Size            int64 `json:"size"`
	Offloaded       bool  `json:"offloaded"`
	UnderReplicated bool  `json:"underReplicated"`
}

type cursorStats struct {
	MarkDelete        string            `json:"markDeletePosition"`
	Read              string            `json:"readPosition"`
	WaitingRead       bool              `json:"waitingReadOp"`
	PendingReads      int               `json:"pendingReadOps"`
	Consumed          int64             `json:"messagesConsumedCounter"` // acknowledged entries, including trimmed ones
	Ledger            int64             `json:"cursorLedger"`
	LedgerLast        int64             `json:"cursorLedgerLastEntry"`
	IndividuallyAcked string            `json:"individuallyDeletedMessages"` // see formatAckedRanges
	LastSwitch        string            `json:"lastLedgerSwitchTimestamp"`
	State             string            `json:"state"`
	Active            bool              `json:"active"` // the subscription has consumers
	SinceFirstUnacked int64             `json:"numberOfEntriesSinceFirstNotAckedMessage"`
	Ranges            int               `json:"totalNonContiguousDeletedMessagesRange"`
	PendingRead       bool              `json:"subscriptionHavePendingRead"`
	PendingReplayRead bool              `json:"subscriptionHavePendingReplayRead"`
	Properties        map[string]string `json:"properties"`
}

func (s *statsService) getInternalStats(r *http.Request, name edge.TopicName) (any, error) {
	stats, err := s.topicStats(r, name)
	if err != nil {
		return nil, err
	}

	budget := s.newStatsBudget()
	if err := budget.charge(&stats, statsOptions{}); err != nil {
		return nil, err
	}

	return newInternalStats(stats), nil
}

func (s *statsService) getPartitionedInternalStats(r *http.Request, name edge.TopicName) (any, error) {
	metadata, err := s.partitionMetadata(name)
	if err != nil {
		return nil, err
	}

	response := struct {
		Metadata   partitionMetadata        `json:"metadata"`
		Partitions map[string]internalStats `json:"partitions"`
	}{metadata, map[string]internalStats{}}
	budget := s.newStatsBudget()
	for _, partition := range s.Expand(name) {
		stats, err := s.topicStats(r, partition)
		if err == nil {
			err = budget.charge(&stats, statsOptions{})
		}

		if err == nil {
			response.Partitions[partition.String()] = newInternalStats(stats)
		} else if !backend.IsGone(err) {
			return nil, rest.TopicError(err, partition)
		}
	}

	return response, nil
}

func newInternalStats(t edge.TopicStats) internalStats {
	entries, _, size := t.Ledgers.Totals()
	last := t.Ledgers.End()
	v := internalStats{
		EntriesAdded:      t.Ledgers.Open.EntriesBefore + t.Ledgers.Open.Entries(),
		Entries:           entries,
		Size:              size,
		CurrentEntries:    t.Ledgers.Open.Entries(),
		CurrentSize:       t.Ledgers.Open.Bytes,
		LastLedgerCreated: rest.FormatMillis(t.Ledgers.Open.Created),
		LastConfirmed:     last.String(),
		State:             "LedgerOpened",
		Ledgers:           []ledgerInfo{},
		Cursors:           make(map[string]cursorStats, len(t.Subscriptions)),
		SchemaLedgers:     []ledgerInfo{},
		CompactedLedger:   ledgerInfo{ID: -1, Entries: -1, Size: -1},
	}
	if t.CompactedEntries > 0 {
		v.CompactedLedger = ledgerInfo{Entries: t.CompactedEntries, Size: t.CompactedBytes}
	}

	if t.Terminated {
		v.State = "Terminated"
	}

	for _, ledger := range t.Ledgers.Closed {
		v.Ledgers = append(v.Ledgers, ledgerInfo{ID: ledger.Ledger, Entries: ledger.Entries(), Size: ledger.Bytes})
	}

	v.Ledgers = append(v.Ledgers, ledgerInfo{ID: t.Ledgers.Open.Ledger})
	for name, sub := range t.Subscriptions {
		c := newCursorStats(t.Ledgers, sub)
		if c.WaitingRead {
			v.WaitingCursors++
		}

		v.Cursors[name] = c
	}

	return v
}

func newCursorStats(ledgers edge.LedgerList, sub edge.SubscriptionStats) cursorStats {
	end := ledgers.End()
	read := edge.Max(sub.Read, sub.MarkDelete.Next())
	waiting := len(sub.Consumers) > 0 && end.Less(read)

	return cursorStats{
		MarkDelete:        sub.MarkDelete.String(),
		Read:              read.String(),
		WaitingRead:       waiting,
		Consumed:          max(0, ledgers.EntriesUpTo(end)-sub.Backlog),
		Ledger:            -1,
		LedgerLast:        -1,
		IndividuallyAcked: formatAckedRanges(sub.AckedRanges),
		LastSwitch:        rest.FormatMillis(0),
		State:             "Open",
		Active:            len(sub.Consumers) > 0,
		SinceFirstUnacked: ledgers.EntriesBetween(sub.MarkDelete, read.Before()),
		Ranges:            len(sub.AckedRanges),
		PendingRead:       waiting,
		Properties:        map[string]string{},
	}
}

// maxAckedRanges bounds the ranges that a response lists. Their total number is reported
// separately.
const maxAckedRanges = 1000

// formatAckedRanges formats individually acknowledged ranges as Pulsar does, open below and closed
// above: "[(5:1..5:3],(5:6..5:7]]".
func formatAckedRanges(ranges []edge.EntryRange) string {
	var parts []string
	for _, r := range ranges[:min(len(ranges), maxAckedRanges)] {
		parts = append(parts, fmt.Sprintf("(%d:%d..%d:%d]", r.Ledger, r.First-1, r.Ledger, r.Last))
	}

	return "[" + strings.Join(parts, ",") + "]"
}
