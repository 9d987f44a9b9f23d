package boltstore

import (
	"wayside/edge"
)

// cursorWrite is what a group does to one cursor in the end: a new state, or none.
type cursorWrite struct {
	log      *topicLog
	name     string
	getState func() edge.CursorState
	state    *edge.CursorState
	value    []byte // the state as the journal takes it; nil for one that is too large
}

// addCursorSave lets the group write a cursor; only its last fate in the group counts.
func (g *commitBatch) addCursorSave(l *topicLog, name string, ask func() edge.CursorState) {
	g.addCursorWrite(cursorWrite{log: l, name: name, getState: ask})
}

func (g *commitBatch) addCursorWrite(c cursorWrite) {
	id := cursorID{c.log, c.name}
	if i, ok := g.cursorAt[id]; ok {
		g.cursors[i] = c
		return
	}
	if g.cursorAt == nil {
		g.cursorAt = map[cursorID]int{}
	}
	g.cursorAt[id] = len(g.cursors)
	g.cursors = append(g.cursors, c)
}

type cursorID struct {
	log  *topicLog
	name string
}

// collectCursors asks every cursor once for its state. No lock and no transaction is held.
func (g *commitBatch) collectCursors() {
	for i := range g.cursors {
		if c := &g.cursors[i]; c.getState != nil {
			s := c.getState()
			c.state = &s
		}
	}
}

// cursorWeight counts for a cursor's save in its group.
const cursorWeight = 256

// saveCursorOp is a save whose caller waits for it.
type saveCursorOp struct {
	topicLog *topicLog
	name     string
	state    func() edge.CursorState
	done     func(error)
}

// SaveCursor implements edge.Log.
func (l *topicLog) SaveCursor(name string, state func() edge.CursorState, done func(error)) {
	if done == nil {
		l.store.queue.markDirty(l, name, state)
		return
	}
	l.store.queue.put(&saveCursorOp{l, name, state, done})
}

func (op *saveCursorOp) log() *topicLog           { return op.topicLog }
func (op *saveCursorOp) size() int                { return cursorWeight }
func (op *saveCursorOp) apply(*commitBatch) error { return nil }
func (op *saveCursorOp) finish(err error)         { callDone(op.done, err) }

func (op *saveCursorOp) prepare(g *commitBatch) error {
	if err := op.topicLog.checkUsable("save cursor"); err != nil {
		return err
	}
	g.addCursorSave(op.topicLog, op.name, op.state)
	return nil
}

// deleteCursorOp removes a cursor.
type deleteCursorOp struct {
	topicLog *topicLog
	name     string
	done     func(error)
}

// DeleteCursor implements edge.Log.
func (l *topicLog) DeleteCursor(name string, done func(error)) {
	l.store.queue.putDelete(&deleteCursorOp{l, name, done})
}

func (op *deleteCursorOp) log() *topicLog           { return op.topicLog }
func (op *deleteCursorOp) size() int                { return cursorWeight }
func (op *deleteCursorOp) apply(*commitBatch) error { return nil }
func (op *deleteCursorOp) finish(err error)         { callDone(op.done, err) }

func (op *deleteCursorOp) prepare(g *commitBatch) error {
	if err := op.topicLog.checkUsable("delete cursor"); err != nil {
		return err
	}
	g.addCursorWrite(cursorWrite{log: op.topicLog, name: op.name})
	return nil
}
