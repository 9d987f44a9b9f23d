package rules

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"wayside/edge"
	"wayside/edge/internal/async"
	"wayside/edge/rules/engine"
	"wayside/wire"
)

// checkpointBytes is the stored size of the input after which a checkpoint is due.
const checkpointBytes = 1 << 20

// state is what a worker needs besides its engine to continue after a restart. A checkpoint is the
// state as one line of JSON, followed by the engine's checkpoint. It is the cursor's attachment.
type state struct {
	position
	Correction int64 // ms to add to the stored arrival times
	Outboxes   [numStreams]outbox
	// RestoredEnd is set from a restore or a repair of the source until the first input that came after it,
	// and is the index of that input.
	RestoredEnd *uint64 `json:",omitempty"`
}

// position is how far a source is processed.
type position struct {
	Incarnation string        // of the source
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

// restore initializes the state and the engine from the cursor's attachment, which is nil for a new
// subscription.
func (w *worker) restore(attachment []byte) error {
	incarnation := w.consumer.Topic().IncarnationID()
	w.state = state{position: position{Incarnation: incarnation, At: edge.Earliest}}
	e := engine.New(w.rule.program)
	header, saved, _ := bytes.Cut(attachment, []byte{'\n'})
	if attachment != nil {
		err := json.Unmarshal(header, &w.state)
		if err == nil {
			e, err = engine.Restore(saved, w.rule.program)
		}
		if err != nil {
			return fmt.Errorf("%w: %w; to start the rule anew, remove it, reload, and add it again", errBadCheckpoint, err)
		}
	}
	for s := range numStreams {
		o := &w.Outboxes[s]
		o.broker, o.wake = w.m.broker, w.inboxWake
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
	w.engine, w.granted, w.savedBytes = e, e.Size(), len(attachment)
	w.buffered = w.Outboxes[results].size() + w.Outboxes[rejections].size()
	e.Resume(w.Outboxes[results].stored, w.Outboxes[rejections].stored, w)
	if attachment != nil && (w.buffered > 0 || !bytes.Equal(e.Checkpoint(), saved)) {
		w.markDirty()
	}
	end, restored := w.m.restored[w.key.source]
	newerThanBackup := attachment == nil && w.m.opts.Copied && restored
	if w.Incarnation != incarnation || newerThanBackup {
		w.Incarnation, w.RestoredEnd, w.unsaved = incarnation, &end, true
	}
	return nil
}

// endRestoredInput is called before the first input that came after a restore or a repair. A repair may
// have cut the source short, so a replay must end here: it would take new input for the lost one.
func (w *worker) endRestoredInput() error {
	if w.publish(); w.err != nil {
		return w.err
	}
	if w.engine.Program().Rule().Window != nil {
		w.countRepeated(int64(w.engine.Keys()))
	}
	w.RestoredEnd = nil
	return cmp.Or(w.skipReplay("the store was repaired"), w.checkpoint())
}

// countRepeated counts outputs that stem from restored input.
func (w *worker) countRepeated(n int64) {
	if n > 0 && w.RestoredEnd != nil && w.counters.add(&w.counters.totals.Repeated, n) == n {
		w.log.Warn("a rule continues with the input and the open windows of a restored or repaired store; the original may have sent the same results")
	}
}

var errBadCheckpoint = errors.New("cannot read the checkpoint")

// skipReplay gives up a replay, if there is one.
func (w *worker) skipReplay(reason string) error {
	if w.engine.Replaying() {
		w.log.Error("a rule cannot replay its input after a crash; outputs since its last checkpoint may be repeated", "reason", reason)
	}
	return w.engine.SkipReplay(w)
}

// Emit implements engine.Sink. If the outputs cannot be published, it sets w.err and keeps them.
func (w *worker) Emit(out engine.Output) {
	o := newOutput(&out, w.input)
	if o.size() > w.m.maxOutput || len(o.properties) > wire.MaxListItems {
		if out.Rejected == "" {
			out.Rejected = fmt.Sprintf("the output is larger than %d bytes", w.m.maxOutput)
			o.properties = nil
			o.addProperty(engine.ErrorProperty, out.Rejected)
			o.addProperty(engine.RuleProperty, w.engine.Program().Rule().Name)
		}
		o.truncate(w.m.maxOutput)
	}
	s := results
	if out.Rejected != "" {
		s = rejections
		w.noteRejection(out.Rejected)
	}
	w.Outboxes[s].add(&o, w.m.maxOutput)
	if w.buffered += o.size() + outputOverhead; w.buffered >= outboxBytes {
		w.publish()
	}
}

// publish blocks until all outputs are durable, or sets w.err. It does nothing after an error.
func (w *worker) publish() {
	if w.err != nil || w.unsaved || w.buffered == 0 {
		return
	}
	// Rejections go first. The engine skips a result that Emit has rejected once a later one is stored.
	for _, s := range []stream{rejections, results} {
		o := &w.Outboxes[s]
		messages, size, err := o.publish(w.m.finish)
		if s == results {
			w.counters.add(&w.counters.totals.Out, messages)
			w.counters.add(&w.counters.totals.BytesOut, size)
		} else {
			w.counters.add(&w.counters.totals.Rejected, messages)
		}
		w.published = w.published || messages > 0
		w.countRepeated(messages)
		if err != nil {
			w.err = fmt.Errorf("write to %s: %w", o.Topic, err)
			return
		}
	}
	w.buffered = 0
}

// Save implements engine.Sink, but never fails, so that the engine's state survives any error.
// Outputs that cannot be published become part of the checkpoint. If that cannot be written, Save
// sets w.err and w.unsaved: nothing is then published until a later checkpoint is durable.
func (w *worker) Save(engineState []byte) error {
	w.publish()
	for s := range w.Outboxes {
		w.Outboxes[s].seal()
	}
	if w.sourceDeleted {
		w.unsaved = false // nothing can be replayed
		return nil
	}
	header, err := json.Marshal(&w.state)
	if err == nil {
		attachment := bytes.Join([][]byte{header, engineState}, []byte{'\n'})
		w.savedBytes = len(attachment)
		err = async.Wait(w.m.finish, func(done func(error)) {
			w.consumer.SaveAttachment(attachment, w.Next, new(w.done()), done)
		})
	}
	if w.unsaved = err != nil; w.unsaved {
		w.err = cmp.Or(w.err, fmt.Errorf("save the checkpoint: %w", err))
		return nil
	}
	w.dirty, w.published, w.inputBytes = false, false, 0
	w.checkpointTimer.Stop()
	return nil
}

// checkpoint saves the current state, and returns w.err.
func (w *worker) checkpoint() error {
	_ = w.Save(w.engine.Checkpoint()) // it reports a failure in w.err
	return w.err
}

// markDirty schedules a checkpoint.
func (w *worker) markDirty() {
	if !w.dirty {
		w.dirty = true
		w.checkpointTimer.Reset(w.m.opts.CheckpointInterval)
	}
}

func stoppedTimer() *time.Timer {
	t := time.NewTimer(time.Hour)
	t.Stop()
	return t
}
