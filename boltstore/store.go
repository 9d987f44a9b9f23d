package boltstore

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// Store is an edge.Store in bbolt files. It owns its directory until Close.
type Store struct {
	opts   Options
	lock   *os.File
	queue  *queue
	shelf  *shelf
	medium *medium
	rooms  sync.Pool // of *[readRoom]byte, to read into

	started time.Time
	closing chan struct{} // closed when Close was called
	done    chan struct{} // closed when the committer has ended
	remarks []string      // what happened to the files at opening

	log      *journal.Log // nil until the main file is open
	topicsMu sync.RWMutex // guards topics, what it says of each topic, unsaved and retains
	topics   map[edge.TopicName]*topic
	unsaved  map[*topic]*unsaved       // what the journal has of topics and the main file has not
	logs     map[*topic]*ledger        // the open topics
	retains  func(edge.TopicName) bool // nil as long as nobody has told

	live        atomic.Int64 // bytes
	commits     atomic.Int64
	syncs       atomic.Int64
	written     atomic.Int64 // bytes of entries
	spare       atomic.Int64 // bytes that appends find in the main file as it is
	loss        lossTable
	quarantined atomic.Int64 // number of topics with topic.bad set
	failing     atomic.Pointer[failure]

	freezing atomic.Pointer[freeze] // asked for, and not yet answered
	backing  sync.Mutex             // held as long as a backup is made

	// The committer's own.
	main         *file
	recovery     recovery
	space        space
	ids          *ids
	volumes      map[uint64]*volume
	nextTopic    uint64
	active       int64 // topics whose open ledger has entries
	confirmed    uint64
	groups       int
	company      company
	sweeping     bool
	copied       bool   // the directory is a copy that had not been started here
	reborn       bool   // no giving of new birth ids was interrupted
	bereft       bool   // the main file has been lost, or records in it
	telling      uint64 // segment of the last group, 0 before the first
	doubtful     bool   // not all that was confirmed need be there: ids may not go on from here
	hopeless     bool   // a failure that only a restart ends
	serving      bool   // opening has ended: remarks are not changed any more
	uptimeBase   int64
	leaseNoted   int64 // the lease that the main file has
	uptimeNoted  int64
	compaction   *compaction     // nil when none is under way
	stuck        map[uint64]bool // volumes that cannot be moved
	compactAfter time.Time
	compactPause time.Duration
	arena        []byte // values of the transaction under way

	// Of the journal.
	loosened    map[*topic]struct{} // topics with loose chunks
	loose       int                 // these, in all
	settled     uint64              // commits up to it are saved
	ends        map[uint64]uint64   // the last commit of each segment
	fresh       int64               // bytes of the journal that are not saved
	freshMemory int                 // bytes by which unsaved has grown since the last saving began
	since       time.Time           // of the first of them
	saving      *saving             // nil when none is under way
	filing      []byte              // values that are moved
	filedAt     uint64              // the last bbolt transaction that moved chunks out of the journal
	turning     bool                // the main file is to turn over
	pause       time.Time           // until then nothing is settled, after a failure
	refill      time.Time           // until then no segment is made for acknowledgements alone
}

// Summaries implements edge.Store.
func (s *Store) Summaries() []edge.TopicSummary {
	s.topicsMu.RLock()
	list := make([]edge.TopicSummary, 0, len(s.topics))
	for _, t := range s.topics {
		list = append(list, t.record())
	}
	s.topicsMu.RUnlock()
	slices.SortFunc(list, func(a, b edge.TopicSummary) int {
		x, y := a.Name, b.Name
		return cmp.Or(strings.Compare(x.Domain, y.Domain), strings.Compare(x.Tenant, y.Tenant),
			strings.Compare(x.Namespace, y.Namespace), strings.Compare(x.Local, y.Local))
	})
	return list
}

// Retain implements edge.Store.
func (s *Store) Retain(keeps func(edge.TopicName) bool) {
	s.topicsMu.Lock()
	defer s.topicsMu.Unlock()
	s.retains = keeps
}

// keeps reports whether what is acknowledged of a topic has to stay.
func (s *Store) keeps(name edge.TopicName) bool {
	s.topicsMu.RLock()
	retains := s.retains
	s.topicsMu.RUnlock()
	return retains == nil || retains(name)
}

// Stats implements edge.Store.
func (s *Store) Stats() edge.StoreStats {
	st := edge.StoreStats{
		BacklogBytes:  s.live.Load(),
		FileBytes:     s.shelf.bytes() + s.journalBytes(),
		Quota:         s.opts.Quota,
		FileLimit:     s.opts.FileLimit,
		FreeBytes:     max(0, s.growth()+s.spare.Load()),
		Commits:       s.commits.Load(),
		Syncs:         s.syncs.Load(),
		WrittenData:   s.written.Load(),
		Failed:        s.failure(),
		RecoveryNotes: slices.Clone(s.remarks),
		Damage:        s.loss.report(),
	}
	st.Damage.Quarantined = int(s.quarantined.Load())
	return st
}

// Close implements edge.Store. Reads that still run are waited for.
func (s *Store) Close() error {
	if s.queue.close() {
		close(s.closing)
	}
	<-s.done
	s.backing.Lock() // none begins any more, since it is closing
	defer s.backing.Unlock()
	s.topicsMu.Lock()
	defer s.topicsMu.Unlock()
	if s.lock == nil {
		return nil
	}
	err := s.closeFiles()
	s.lock = nil
	if err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// Copied reports whether the directory was found to be a copy or a backup of another at this
// start, the first one that it has had.
func (s *Store) Copied() bool { return s.copied }

func (s *Store) logger() *slog.Logger { return s.opts.Logger }

// uptime counts the seconds that brokers have run on this store.
func (s *Store) uptime() int64 { return s.uptimeBase + int64(time.Since(s.started)/time.Second) }

// viewMain reads the main file. While that is closed for a repair it cannot be read
// this way.
func (s *Store) viewMain(fn func(tx *bbolt.Tx) error) error {
	for {
		f := s.shelf.mainFile()
		err := f.view(fn)
		switch {
		case !errors.Is(err, errTurned):
			return err
		case f == s.shelf.mainFile():
			return fmt.Errorf("%w: main file is being repaired", edge.ErrStorage)
		}
	}
}

// viewTopic reads a topic's bucket in the main file.
func (s *Store) viewTopic(t *topic, fn func(b *bbolt.Bucket) error) error {
	return s.viewMain(func(tx *bbolt.Tx) error {
		b := topicBucket(tx, t.key)
		if b == nil {
			return fmt.Errorf("topic %s: %w", t.name, edge.ErrClosed)
		}
		return fn(b)
	})
}

// newTable returns an empty table whose files are read through m, which may be nil.
func newTable(m *medium) *Store {
	return &Store{
		shelf: newShelf(), medium: m, topics: map[edge.TopicName]*topic{},
		unsaved: map[*topic]*unsaved{}, loosened: map[*topic]struct{}{}, ends: map[uint64]uint64{},
	}
}
