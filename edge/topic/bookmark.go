package topic

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"wayside/edge"
	"wayside/edge/async"
	"wayside/edge/internal/cursor"
)

// Bookmark is the position of a client that reads by message index and uses a durable subscription
// only to record its progress. The cursor follows it, so the messages from Index on are the backlog.
type Bookmark struct {
	// Index is the next message to read. It may be inside a batch, or outside the stored range.
	Index int64
	// Note is the client's own text. It is charged to the topic's memory.
	Note string
}

// bookmarkPrefix starts a cursor attachment that holds a bookmark. It is followed by the index, the
// number of entries up to the mark-delete position and the note, separated by spaces. A seek leaves
// only the prefix.
const bookmarkPrefix = "bookmark "

// bookmarkState tracks the writes of a subscription's bookmark.
type bookmarkState struct {
	queued uint64        // the number of writes; guarded by Subscription.mu
	synced atomic.Uint64 // the value of queued at the last write that succeeded
}

// setBookmark moves c to next, and attaches b.
func setBookmark(c *cursor.Cursor, ledgers edge.LedgerList, next edge.Position, b Bookmark) {
	c.Reset(ledgers, next, nil)
	c.SetAttachment(fmt.Appendf(nil, "%s%d %d %s",
		bookmarkPrefix, b.Index, ledgers.EntriesUpTo(c.MarkDelete()), b.Note))
}

// HasBookmark reports whether SetBookmark has been used on the subscription with the given state.
func HasBookmark(c *edge.CursorState) bool {
	return bytes.HasPrefix(c.Attachment, []byte(bookmarkPrefix))
}

// bookmarkBytes returns the size of c's attachment if that is a bookmark, or else 0.
func bookmarkBytes(c *cursor.Cursor) int64 {
	if !bytes.HasPrefix(c.Attachment(), []byte(bookmarkPrefix)) {
		return 0
	}

	return int64(len(c.Attachment()))
}

// bookmarkLocked returns the attached bookmark, unless the cursor has moved since it was set. It
// compares counts of entries, because trimming can change a position without moving the cursor.
func (s *Subscription) bookmarkLocked() (Bookmark, bool) {
	text, ok := strings.CutPrefix(string(s.cursor.Attachment()), bookmarkPrefix)
	fields := strings.SplitN(text, " ", 3)
	if !ok || len(fields) < 3 ||
		fields[1] != strconv.FormatInt(s.topic.log.Ledgers().EntriesUpTo(s.cursor.MarkDelete()), 10) {
		return Bookmark{}, false
	}

	index, err := strconv.ParseInt(fields[0], 10, 64)

	return Bookmark{index, fields[2]}, err == nil
}

// Bookmark returns what SetBookmark has stored. If there is none, or a seek, an acknowledgement or an
// expiry has moved the cursor since, it returns the first unacknowledged message without a note. It
// may read from the store. After edge.ErrUnloaded, the caller must open the topic again.
func (ss *SubscriptionSet) Bookmark(ctx context.Context, name string) (Bookmark, error) {
	s, err := ss.get(ctx, name)
	if err = cmp.Or(ss.topic.closedErr(), err); err != nil {
		return Bookmark{}, err
	}

	s.mu.Lock()
	b, ok := s.bookmarkLocked()
	mark := s.cursor.MarkDelete()
	first, _ := s.topic.log.Ledgers().After(mark)
	ackSet := s.cursor.AckSet(first)
	s.mu.Unlock()
	if ok {
		return b, nil
	}

	index, err := ss.topic.Index().After(ctx, mark)
	if i := slices.IndexFunc(ackSet, func(word uint64) bool { return word != 0 }); i >= 0 {
		index += uint64(64*i + bits.TrailingZeros64(ackSet[i]))
	}

	return Bookmark{Index: int64(index)}, err
}

// SetBookmark stores b with a durable subscription, and moves its cursor forward or backward to the
// entry that holds b.Index. It creates a missing subscription if Topic.AutoSubscribes, and returns
// edge.ErrConsumerBusy if the subscription has consumers. It resumes a suspended subscription.
//
// It may read from the store, and blocks until a new subscription is durable. Otherwise it queues the
// write, and synced blocks until that is durable. A bookmark that is already durable is not written.
// After edge.ErrUnloaded, the caller must open the topic again.
func (ss *SubscriptionSet) SetBookmark(
	ctx context.Context, name string, b Bookmark,
) (synced func(context.Context) error, err error) {
	ss.topic.markUsed()
	ss.KeepAlive(name)
	done := make(chan error, 1)
	synced = func(ctx context.Context) error { return async.Result(ctx, done) }
	s, _ := ss.get(ctx, name) // nil if it is missing
	if s != nil && s.suspended() {
		if err := ss.Resume(ctx, name); err != nil {
			return nil, fmt.Errorf("resume subscription %s: %w", name, err)
		}
	}

	if s != nil && s.isDurableBookmark(b) {
		done <- nil
		return synced, nil
	}

	next, err := ss.topic.Index().Position(ctx, uint64(max(b.Index, 0)))
	switch {
	case err != nil:
	case s != nil:
		err = s.moveBookmark(next, b, func(err error) { done <- err })
	default:
		o := edge.SubscribeOptions{Name: name, Durable: true, AutoSubscribe: ss.topic.AutoSubscribes()}
		err = ss.create(ctx, &o, func(c *cursor.Cursor, l edge.LedgerList) { setBookmark(c, l, next, b) })
		if errors.Is(err, edge.ErrExists) && ctx.Err() == nil { // created meanwhile
			return ss.SetBookmark(ctx, name, b)
		}

		done <- nil
	}

	if err != nil {
		return nil, fmt.Errorf("set the position of subscription %s: %w", name, cmp.Or(ctx.Err(), err))
	}

	return synced, nil
}

// isDurableBookmark reports whether b is the current bookmark and has been synced.
func (s *Subscription) isDurableBookmark(b Bookmark) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	current, ok := s.bookmarkLocked()

	return ok && current == b && s.closed == nil && s.bookmark.synced.Load() == s.bookmark.queued
}

// moveBookmark replaces the bookmark. Unless it returns an error, done runs after the commit.
func (s *Subscription) moveBookmark(next edge.Position, b Bookmark, done func(error)) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case s.closed != nil:
		return s.closed
	case s.fenced != nil:
		return fmt.Errorf("%w: it is being reset", edge.ErrClosed)
	case len(s.consumers) > 0 || !s.durable:
		return fmt.Errorf("%w: the subscription has connected consumers", edge.ErrConsumerBusy)
	}

	if growth := int64(len(b.Note)) - bookmarkBytes(s.cursor); growth > 0 {
		if err := s.topic.admitGrowth(s.memory.Owner(), growth, "a subscription's note"); err != nil {
			return err
		}
	}

	setBookmark(s.cursor, s.topic.log.Ledgers(), next, b)
	s.compacted.cursor = nil // it would replace the attachment
	s.noteTime(&s.lastAck)
	s.ackedAt = time.Now()
	s.bookmark.queued++
	write := s.bookmark.queued
	s.cursorChangedLocked(func(err error) {
		if err != nil {
			done(fmt.Errorf("%w: save subscription %s: %w", edge.ErrStorage, s.name, err))
			return
		}

		s.bookmark.synced.Store(write)
		done(nil)
	})

	return nil
}
