package rules

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/rules/api"
	"wayside/edge/rules/engine"
	"wayside/edge/topic"
	"wayside/wire"
)

// checkpointBytes is the stored size of the input after which a checkpoint is due.
const checkpointBytes = 1 << 20

// state is what a worker needs besides its engine to continue after a restart. A checkpoint is the
// state as one line of JSON, followed by the engine's checkpoint. It is the cursor's attachment.
type state struct {
	position
	Correction int64 // ms to add to the stored arrival times
	// OriginCorrection is like Correction for the origins of input that another rule has written.
	OriginCorrection int64  `json:",omitempty"`
	Boot             uint64 `json:",omitempty"` // the boot in which the latest input has its origin
	Outboxes         [numStreams]outbox
	// RestoredEnd is set from a restore or a repair of the source until the first input that came after it,
	// and is the index of that input.
	RestoredEnd *uint64 `json:",omitempty"`
	// OnlyRestored means that the open windows have only readings from before a restore, which can come through another
	// rule. It lasts until the engine has processed other input. That input first closes the windows that are due,
	// which therefore still find it set.
	OnlyRestored bool `json:",omitempty"`
}

// position is how far a source is processed.
type position struct {
	Incarnation string        // the source's incarnation ID
	At          edge.Position // the entry of the latest input
	Partial     bool          // the entry has more messages
	Next        uint64        // the index after that of the latest input
}

// done returns the position up to which all entries are processed.
func (s *state) done() edge.Position {
	if s.Partial {
		return s.At.Before()
	}

	return s.At
}

// sink is the engine.Sink of a worker. It publishes the engine's outputs, and saves its checkpoints with the state.
type sink struct {
	m         *Manager
	log       *slog.Logger
	counters  *counters
	engine    *engine.Engine
	cursor    *topic.Consumer // saves the checkpoints; nil once the source is deleted
	input     *input          // the message that the engine is processing, or nil
	workerID  uint64          // see worker.workerID
	lineageID uint64          // separates the source from a deleted one, whose indexes it repeats
	rejected  bool            // input has failed at stageInput

	state
	since      changes
	timer      *time.Timer // fires when since is overdue
	unsaved    bool        // nothing may be published before a checkpoint is durable
	err        error       // ends the worker's current attempt; set by publish and Save
	buffered   int         // estimated bytes in the outboxes
	savedBytes int         // size of the latest checkpoint, which the cursor keeps in memory
}

// changes records the progress since the latest checkpoint.
type changes struct {
	processed  bool // the position or the engine's state has changed
	published  bool // outputs were stored
	overdue    bool // Options.CheckpointInterval has passed since processed was set
	inputBytes int
}

func (c changes) any() bool { return c.processed || c.published }

// isCheckpointDue reports whether a replay from the latest checkpoint would be too long, or unsafe.
func (k *sink) isCheckpointDue() bool {
	// A target may have been deleted, and with it the sequences that a replay would need.
	lostResults := k.Outboxes[results].wasClosed()
	lostRejections := k.Outboxes[rejections].wasClosed()
	isUnsafe := (lostResults || lostRejections) && k.since.any()
	return isUnsafe || k.since.overdue || k.since.inputBytes >= checkpointBytes
}

func (k *sink) close() {
	k.Outboxes[results].disconnect()
	k.Outboxes[rejections].disconnect()
	k.timer.Stop()
}

// countRepeated counts outputs that stem from restored input.
func (k *sink) countRepeated(n int64) {
	if n <= 0 || k.RestoredEnd == nil {
		return
	}

	if k.counters.Load().Repeated == 0 {
		k.log.Info(
			"a rule continues with the input and the open windows of a restored or repaired store; the original may have sent the same results")
	}

	k.counters.Update(func(total *api.Rule) { total.Repeated += n })
}

var errBadCheckpoint = errors.New("cannot read the checkpoint")

// skipReplay gives up a replay, if there is one.
func (k *sink) skipReplay(reason string) error {
	if k.engine.Replaying() {
		k.log.Error("a rule cannot replay its input after a crash; outputs since its last checkpoint may be repeated",
			"reason", reason)
	}

	return k.engine.SkipReplay(k)
}

// Emit implements engine.Sink. If the outputs cannot be published, it sets k.err and keeps them.
func (k *sink) Emit(out engine.Output) {
	at := stageOf(&out)
	o := newOutput(&out, k.input, k.engine.Program(), k.OnlyRestored)
	if r := k.engine.Program().Rule(); r.ToMQTT != "" && out.Rejected == "" {
		o.key = ResultKey(&r, o.key)
		o.binaryKey = false
	}

	if o.size() > k.m.maxOutput || len(o.properties) > wire.MaxListItems {
		if out.Rejected == "" {
			out.Rejected = fmt.Sprintf("the output is larger than %d bytes", k.m.maxOutput)
			o.sharesBatch = false
			o.properties = nil
			o.addProperty(engine.ErrorProperty, out.Rejected)
			o.addProperty(engine.RuleProperty, k.engine.Program().Rule().Name)
		}

		o.truncate(k.m.maxOutput)
	}

	k.updateStreaks(at, &out)

	s := results
	if out.Rejected != "" {
		s = rejections
		k.noteRejection(out.Rejected)
	}

	k.Outboxes[s].add(&o, k.m.maxOutput)
	k.buffered += o.size() + outputOverhead
	if k.buffered >= outboxBytes {
		k.publish()
	}
}

// publish blocks until all outputs are durable, or sets k.err. It does nothing after an error.
func (k *sink) publish() {
	if k.err != nil || k.unsaved || k.buffered == 0 {
		return
	}

	// Rejections go first. The engine skips a result that Emit has rejected once a later one is stored.
	for _, s := range []stream{rejections, results} {
		o := &k.Outboxes[s]
		messages, size, err := o.publish(k.m.finish)
		if s == results {
			k.counters.Update(func(total *api.Rule) {
				total.Out += messages
				total.BytesOut += size
			})
		} else {
			k.counters.Update(func(total *api.Rule) { total.Rejected += messages })
		}

		k.since.published = k.since.published || messages > 0
		k.countRepeated(messages)
		if err != nil {
			k.err = fmt.Errorf("write to %s: %w", o.Topic, err)
			return
		}
	}

	k.buffered = 0
}

// Save implements engine.Sink, but never fails, so that the engine's state survives any error.
// Outputs that cannot be published become part of the checkpoint. If that cannot be written, Save
// sets k.err and k.unsaved: nothing is then published until a later checkpoint is durable.
func (k *sink) Save(engineState []byte) error {
	k.publish()

	for s := range k.Outboxes {
		k.Outboxes[s].seal()
	}

	if k.cursor == nil {
		k.unsaved = false // nothing can be replayed
		return nil
	}

	header, err := json.Marshal(&k.state)
	if err == nil {
		attachment := bytes.Join([][]byte{header, engineState}, []byte{'\n'})
		k.savedBytes = len(attachment)
		err = async.Wait(k.m.finish, func(done func(error)) {
			k.cursor.SaveAttachment(attachment, k.Next, new(k.done()), done)
		})
	}

	k.unsaved = err != nil
	if k.unsaved {
		k.err = cmp.Or(k.err, fmt.Errorf("save the checkpoint: %w", err))
		return nil
	}

	k.since = changes{}
	k.timer.Stop()

	return nil
}

// checkpoint saves the current state, and returns k.err.
func (k *sink) checkpoint() error {
	_ = k.Save(k.engine.Checkpoint()) // it reports a failure in k.err
	return k.err
}

// markDirty schedules a checkpoint.
func (k *sink) markDirty() {
	if !k.since.processed {
		k.since.processed = true
		k.timer.Reset(k.m.opts.CheckpointInterval)
	}
}

func stoppedTimer() *time.Timer {
	t := time.NewTimer(time.Hour)
	t.Stop()
	return t
}

// process applies the rule to a message.
func (k *sink) process(in *input) {
	hasNoNewInput := k.OnlyRestored || k.engine.Keys() == 0

	k.input = in
	k.rejected = false
	k.engine.Process(in.Message, k)

	if !k.rejected {
		k.counters.streaks.succeed(stageInput, in.Key)
	}

	k.input = nil
	k.OnlyRestored = hasNoNewInput && in.id.Recomputed
	k.Next = in.Index + 1
}

// stageOf returns the stage at which the engine has emitted out. A reason begins with the setting that has failed.
func stageOf(out *engine.Output) stage {
	if out.Rejected == "" || out.Window || strings.HasPrefix(out.Rejected, "select") {
		return stageResult
	}

	return stageInput
}

// updateStreaks records a result or a rejection, and logs when the rule begins to need a person.
func (k *sink) updateStreaks(at stage, out *engine.Output) {
	key := out.Key
	if !out.Window {
		key = k.input.Key // the rule may have given the result another one
		k.rejected = at == stageInput
	}

	clearsRetained := len(out.Payload) == 0 && out.Properties[edge.RetainProperty] != ""

	switch {
	case out.Rejected == "":
		k.counters.streaks.succeed(at, key)
	case clearsRetained:
	case k.counters.streaks.reject(at, key, out.Rejected, time.Now()):
		k.log.Warn("rule keeps rejecting its input", "key", fmt.Sprintf("%.100s", key), "reason", out.Rejected)
	}
}

// noteRejection records the reason for a rejection, and logs it at a limited rate.
func (k *sink) noteRejection(reason string) {
	k.counters.Update(func(total *api.Rule) { total.LastRejection = reason })
	k.counters.rejectionLog.Do(func() {
		k.log.Info("rule rejected a message; further rejections are logged once a minute",
			"reason", reason, "copied_to", k.Outboxes[rejections].Topic.String())
	})
}

// restore initializes the state and the engine from the cursor's attachment, which is nil for a new
// subscription.
func (w *worker) restore(attachment []byte) error {
	k := &w.sink
	k.workerID = w.workerID()
	incarnation := w.source.consumer.Topic().IncarnationID()
	k.lineageID = hashOf(edge.Lineage(incarnation))
	k.state = state{position: position{Incarnation: incarnation, At: edge.Earliest}}
	e := engine.New(w.rule.program)
	header, saved, _ := bytes.Cut(attachment, []byte{'\n'})
	if attachment != nil {
		err := json.Unmarshal(header, &k.state)
		if err == nil {
			e, err = engine.Restore(saved, w.rule.program)
		}

		if err != nil {
			return fmt.Errorf("%w: %w; to start the rule anew, remove it, reload, and add it again",
				errBadCheckpoint, err)
		}
	}

	for s := range numStreams {
		o := &k.Outboxes[s]
		o.broker = w.m.broker
		o.source = w.key.source
		o.wake = w.source.wake
		if attachment == nil {
			// A random name has no sequences from an earlier subscription or an earlier source.
			o.Producer = edge.RuleProducerPrefix + rand.Text()[:16]
			var err error
			if o.Topic, err = w.rule.target(s, w.key.source); err != nil {
				return fmt.Errorf("%s: %w", streamFields[s], err)
			}
		}

		if err := o.readStored(w.m.run); err != nil {
			return err
		}
	}

	if attachment == nil {
		if err := w.inheritPosition(); err != nil {
			return err
		}
	}

	w.engine = e
	k.engine = e
	w.memory.granted = e.Size()
	k.savedBytes = len(attachment)
	k.buffered = k.Outboxes[results].size() + k.Outboxes[rejections].size()
	e.Resume(k.Outboxes[results].stored, k.Outboxes[rejections].stored, k)
	if attachment != nil && (k.buffered > 0 || !bytes.Equal(e.Checkpoint(), saved)) {
		k.markDirty()
	}

	end, restored := w.m.restored[w.key.source]
	newerThanBackup := attachment == nil && w.m.opts.Copied && restored
	if k.Incarnation != incarnation || newerThanBackup {
		k.Incarnation = incarnation
		k.RestoredEnd = &end
		k.OnlyRestored = true
		k.unsaved = true
	}

	return nil
}

// endRestoredInput is called before the first input that came after a restore or a repair. A repair may
// have cut the source short, so a replay must end here: it would take new input for the lost one.
func (w *worker) endRestoredInput() error {
	w.sink.publish()
	if w.sink.err != nil {
		return w.sink.err
	}

	if w.engine.Program().Rule().Window != nil {
		w.sink.countRepeated(int64(w.engine.Keys()))
	}

	w.sink.RestoredEnd = nil

	return cmp.Or(w.sink.skipReplay("the store was repaired"), w.sink.checkpoint())
}
