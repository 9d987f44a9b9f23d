package rules

import (
	"sync"
	"time"

	"golang.org/x/time/rate"

	"wayside/edge"
	"wayside/edge/pattern/filter"
	"wayside/edge/rules/engine"
)

// A rule reads only what is synced, and so does the subscriber of its result. On a busy site with a commit delay, a
// switch would wait for that delay twice. Occasional inputs and results are therefore urgent. Each kind is judged by
// itself, so that a rare result of steady readings is urgent too.
const (
	// inputPause and resultPause are the times without an input or a result after which the next one is urgent.
	// The store grants few early commits. Results are preferred, because an input may have none.
	inputPause  = time.Second
	resultPause = 250 * time.Millisecond

	// A rule has urgentBurst urgent messages of each kind, and regains one in urgentInterval. Readings with longer
	// pauses than the above thus neither wear the card nor use up the early commits of other rules.
	urgentBurst    = 100
	urgentInterval = 10 * time.Second
)

// urgency decides which inputs, or which results, of a rule are urgent. It is safe for concurrent use.
type urgency struct {
	pause     time.Duration
	allowance *rate.Limiter

	mu   sync.Mutex
	last time.Time
}

func newUrgency(pause time.Duration) *urgency {
	return &urgency{pause: pause, allowance: rate.NewLimiter(rate.Every(urgentInterval), urgentBurst)}
}

// note records a message, and reports whether it is urgent.
func (u *urgency) note(now time.Time) (urgent bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	followsPause := now.Sub(u.last) >= u.pause
	u.last = now

	return followsPause && u.allowance.AllowN(now, 1)
}

// mayControlEquipment reports whether r answers each message at once with an MQTT message.
func (r *rule) mayControlEquipment() bool {
	return r.ToMQTT != "" && r.Window == nil && r.Format != engine.FormatTimed
}

// noteResults records that results of r are about to be stored, and reports whether they are urgent.
func (r *rule) noteResults() (urgent bool) {
	return r.mayControlEquipment() && r.resultUrgency.note(time.Now())
}

// Wakes records that a message with a key is about to be stored in source. It reports whether that wakes a rule that
// may control equipment. It does not block.
func (m *Manager) Wakes(source edge.TopicName, key string) (wakes bool) {
	for _, r := range m.current.Load().mayRead(source, filter.List(key)) {
		isInput := r.mayControlEquipment() && Selects(&r.Rule, key) && r.matches(source)
		if isInput && r.inputUrgency.note(time.Now()) {
			wakes = true
		}
	}

	return wakes
}
