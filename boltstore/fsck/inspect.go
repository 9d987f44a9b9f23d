package fsck

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// ErrNoStore reports a directory that contains no store files.
var ErrNoStore = errors.New("directory contains no store")

// ErrNeedsRepair reports a data directory that must be repaired before the operation can proceed.
var ErrNeedsRepair = errors.New("data directory needs repair")

// Inspection is a read-only view of a data directory. It holds a shared lock that prevents a broker
// from opening the directory. It is not safe for concurrent use.
type Inspection struct {
	// Progress, if not nil, receives the number of entries that Check has verified.
	Progress func(done, total int64)

	dir        string
	table      *index.Table
	lock       *os.File
	dirEntries []os.DirEntry
	meta       format.StoreMeta
	lease      int64  // ledger IDs below it may have been used
	lastMain   uint64 // number of the main file, according to the ID file
	main       *volume.File
	handle     *os.File       // the open main file
	tree       *boltfile.File // state of the main file; nil if it is unreadable
	findings   []Finding      // found by Inspect
	corrupt    map[uint64]bool
	setAside   []string
}

// Inspect opens a data directory for reading. It returns boltstore.ErrLocked if a broker is
// using it, ErrNoStore if it holds no store, and boltstore.ErrFormat if it has another format.
func Inspect(dir string) (*Inspection, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}

	lock, err := vfs.LockDirShared(dir)
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}

	names, err := os.ReadDir(dir)
	i := &Inspection{dir: dir, lock: lock, dirEntries: names, corrupt: map[uint64]bool{}, table: index.NewTable(nil)}
	if err == nil {
		err = i.open()
	}

	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", errors.Join(err, i.Close()))
	}

	return i, nil
}

// Close closes all files and releases the directory lock.
func (i *Inspection) Close() error {
	err := i.table.Files.CloseAll()
	if i.table.Journal != nil {
		err = errors.Join(err, i.table.Journal.Close())
	}

	if i.lock != nil {
		err = errors.Join(err, i.lock.Close())
	}

	return err
}

func (i *Inspection) addFinding(f Finding) { i.findings = append(i.findings, f) }

// Repairable returns the repairable findings of Inspect. It does not include those of Check.
func (i *Inspection) Repairable() (list []Finding) {
	for _, f := range i.findings {
		if f.Repairable {
			list = append(list, f)
		}
	}

	return list
}

// NeedsRepair returns ErrNeedsRepair with the first finding of Repairable, or nil if there is none.
func (i *Inspection) NeedsRepair() error {
	if list := i.Repairable(); len(list) > 0 {
		return fmt.Errorf("%w: %s: %s", ErrNeedsRepair, list[0].Problem, list[0].Subject)
	}

	return nil
}

// open loads the ID file, the main file and the journal.
func (i *Inspection) open() error {
	var files []uint64
	segments := false
	for _, e := range i.dirEntries {
		n, aside, ok := format.ParseFileName(e.Name())
		switch {
		case ok && aside:
			i.setAside = append(i.setAside, e.Name())
		case ok:
			files = append(files, n)
		}

		segments = segments || strings.HasSuffix(e.Name(), ".seg")
	}

	hasIDFile, err := i.readIDs()
	if err != nil {
		return err
	}

	if len(files)+len(i.setAside) == 0 && !segments && !hasIDFile {
		return ErrNoStore
	}

	slices.Sort(files)
	if err := i.openMain(files); err != nil || i.tree == nil {
		return err
	}

	i.loadMeta()
	i.loadTopics()
	i.findVolumes(files)

	return i.readJournal()
}

// readIDs reads the ID file and reports whether it exists.
func (i *Inspection) readIDs() (exists bool, err error) {
	var intact bool
	if i.lease, i.lastMain, intact, err = identity.Read(i.dir); errors.Is(err, format.ErrFormat) {
		return true, err
	}

	if err == nil && !intact {
		i.addFinding(Finding{Problem: "the ID file is damaged", Subject: identity.FileName,
			Advice: "no action needed; the broker rewrites it at startup"})
	}

	return err == nil, nil
}

// MainFileCorrupt reports whether recovery would set the main file aside and salvage it.
func (i *Inspection) MainFileCorrupt() bool { return i.main != nil && i.corrupt[i.main.Number] }

// Scan calls visit with the position and metadata of each readable entry of a topic, in order,
// until visit returns false.
func (i *Inspection) Scan(name edge.TopicName, visit func(edge.Position, edge.EntryMetadata) bool) error {
	t := i.table.Topics[name]
	if t == nil {
		return nil
	}

	return i.loadTopic(t).reader.Scan(edge.Range{First: edge.Earliest, Last: edge.Latest}, visit)
}

// openMain opens the data file with the highest number. files must be sorted.
func (i *Inspection) openMain(files []uint64) error {
	if len(files) == 0 {
		i.addFinding(Finding{Problem: "the main file is missing", Subject: i.dir,
			Advice: "restore it from a backup; otherwise the broker starts with a new main file", Repairable: true})
		return nil
	}

	number := files[len(files)-1]
	f, err := vfs.Open(filepath.Join(i.dir, format.FileName(number)))
	if err != nil {
		return err
	}

	file := volume.NewFile(number, f.Name(), 0)
	defer func() { file.Adopt(f, i.tree) }()

	i.main = file
	i.handle = f
	i.table.Files.Put(file, true)
	if st, err := f.Stat(); err == nil {
		file.Size.Store(st.Size())
	}

	metas, at, err := volume.NewestIntactState(f, nil)
	switch {
	case errors.Is(err, format.ErrFormat):
		return err
	case err != nil:
		i.corrupt[number] = true
		i.addFinding(Finding{Problem: "the main file is damaged", Subject: fmt.Sprintf("%s, %v", file.Name(), err),
			Advice: adviceRepair, Repairable: true})
		if i.tree, _, err = volume.OpenCorrupt(f, nil); err != nil {
			return nil // the file is entirely unreadable
		}

		i.tree.LimitReads()
	default:
		m := metas[at]
		i.tree = m.State(f)
		if volume.MayHaveLostState(metas, at) {
			i.addFinding(Finding{
				Problem:    "one of the last two states of the main file is damaged, so the other is used",
				Subject:    file.Name(),
				Advice:     adviceRepair,
				Repairable: true,
			})
		}
	}

	if main := i.lastMain; number < main {
		i.addFinding(Finding{
			Problem:    "the newest data file is missing, so an older one is used",
			Subject:    format.FileName(main),
			Advice:     "restore the file if you have it; otherwise " + adviceRepair,
			Repairable: true,
		})
	}

	return nil
}

func (i *Inspection) loadMeta() {
	// openMain has reported corrupt pages
	i.meta, _ = format.ReadStoreMeta(i.tree.RootBucket().Bucket(format.BucketMeta))
	for _, n := range i.meta.Corrupt {
		i.addFinding(Finding{Problem: "the metadata of a volume is damaged", Subject: format.FileName(n),
			Advice: "no action needed; the broker restores it at startup"})
	}

	for _, n := range i.meta.Misplaced {
		i.addFinding(Finding{
			Problem:    "the key of a volume is damaged",
			Subject:    format.FileName(n),
			Advice:     adviceRepair,
			Repairable: true,
		})
	}
}

func (i *Inspection) loadTopics() {
	i.lease = max(i.lease, i.meta.Lease, 1)
	_ = format.ForEach(i.tree.RootBucket().Bucket(format.BucketTopicMeta), func(k, v []byte) {
		// openMain has reported corrupt pages
		n, ok := format.ParseNumberKey(k)
		if !ok {
			return
		}

		name, meta, err := format.DecodeTopicMeta(v)
		if err != nil {
			i.addFinding(Finding{
				Problem:    "the metadata of a topic is damaged",
				Subject:    fmt.Sprintf("topic number %d", n),
				Advice:     adviceRepair,
				Repairable: true,
			})

			return
		}

		i.table.Topics[name] = &index.Topic{Number: n, Name: name, Meta: meta}
		i.lease = max(i.lease, meta.Open.Info.Ledger+1)
	})
}

// findVolumes registers the volumes that the main file lists, and reports missing and unused ones.
func (i *Inspection) findVolumes(files []uint64) {
	for n, v := range i.meta.Volumes {
		path := filepath.Join(i.dir, v.Name)
		st, err := os.Stat(path)
		if err != nil {
			i.addFinding(Finding{
				Problem: "a volume is missing",
				Subject: fmt.Sprintf("%s with %d ledgers", v.Name, v.Ledgers),
				Advice:  "restore the file if you have it; otherwise its entries are lost",
			})

			continue
		}

		i.table.Files.Put(volume.NewFile(n, path, st.Size()), false)
	}

	for _, n := range files {
		if n < i.main.Number && i.meta.Volumes[n] == nil {
			i.addFinding(Finding{Problem: "a volume is no longer needed", Subject: format.FileName(n),
				Advice: "no action needed; the broker deletes it at startup", Note: true})
		}
	}
}

// readJournal replays the journal in memory.
func (i *Inspection) readJournal() error {
	if exists, err := journal.Exists(i.dir); err != nil || !exists {
		if i.meta.Checkpoint > 0 && err == nil {
			i.addFinding(Finding{Problem: "the journal is missing", Subject: i.dir,
				Advice: "restore the journal-*.seg files if you have them; otherwise their entries are lost"})
		}

		return err
	}

	o := journal.DefaultOptions()
	o.Dir = i.dir
	o.Logger = slog.New(slog.DiscardHandler)
	o.ReadOnly = true
	var err error
	if i.table.Journal, err = journal.Open(o); err != nil {
		return err
	}

	result, err := i.table.Replay(index.ReplayOptions{
		Checkpoint: i.meta.Checkpoint,
		Uptime:     i.meta.Uptime,
		Logger:     o.Logger,
	})
	if err != nil {
		return err
	}

	i.lease = max(i.lease, result.NextLedger)
	for _, text := range i.table.Journal.Damage() {
		i.addFinding(Finding{
			Problem:    "the journal is damaged",
			Subject:    text,
			Advice:     adviceDataLost,
			Repairable: true,
		})
	}

	for _, gap := range result.Gaps {
		i.addFinding(Finding{
			Problem:    "the journal is damaged",
			Subject:    fmt.Sprintf("%s are missing", gap),
			Advice:     adviceRepair,
			Repairable: true,
		})
	}

	return nil
}

// sortedTopics returns the topics, sorted by name.
func (i *Inspection) sortedTopics() []*index.Topic {
	return slices.SortedFunc(maps.Values(i.table.Topics), func(a, b *index.Topic) int {
		return cmp.Compare(a.Name.String(), b.Name.String())
	})
}

// topicState is the loaded state of a topic.
type topicState struct {
	bucket  *boltfile.Bucket // nil if it is unreachable
	reader  *index.Reader
	cursors map[string]edge.CursorState
	corrupt map[string]error // the errors of corrupt cursors, by subscription
	err     error            // non-nil if the topic is partly unreadable
}

// loadTopic reads a topic's ledgers and cursors, and recomputes its backlog.
func (i *Inspection) loadTopic(t *index.Topic) topicState {
	ts := topicState{cursors: map[string]edge.CursorState{}, corrupt: map[string]error{}}
	ts.bucket, _ = i.tree.Find(format.BucketTopics, format.NumberKey(t.Number))
	for _, name := range [][]byte{format.BucketLedgers, format.BucketCursors} {
		if _, err := i.tree.Find(format.BucketTopics, format.NumberKey(t.Number), name); ts.err == nil && err != nil {
			ts.err = fmt.Errorf("list of %s: %w", name, err)
		}
	}

	closed, corrupt, err := format.ReadLedgers(ts.bucket, t.Number)
	ts.err = cmp.Or(ts.err, err)
	if corrupt > 0 {
		ts.err = cmp.Or(ts.err, fmt.Errorf("metadata of %d ledgers: %w", corrupt, edge.ErrCorrupt))
	}

	ts.reader = new(index.Reader)
	ts.reader.Init(i.table, t, i.table.AppendDirtyLedgers(closed, t), &t.Meta)
	var marks []format.CursorMark
	err = format.EachNewestCursor(ts.bucket, t.Number,
		i.table.DirtyCursors(t), func(name string, c edge.CursorState, err error) {
			if err != nil {
				ts.corrupt[name] = err
			}

			ts.cursors[name] = ts.reader.CurrentView().UsableCursor(c, err)
			marks = append(marks, format.NewCursorMark(name, new(ts.cursors[name]), false))
		})
	ts.err = cmp.Or(ts.err, err)
	t.Meta.Cursors = len(marks)
	t.Meta.Backlog = format.BacklogOf(marks)
	t.Meta.BacklogBytes = t.Meta.Backlog.Bytes(ts.reader.Ledgers())

	return ts
}
