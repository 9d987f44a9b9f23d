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

	"wayside/boltstore/internal/backup"
	"wayside/boltstore/internal/boltfile"
	"wayside/boltstore/internal/format"
	"wayside/boltstore/internal/identity"
	"wayside/boltstore/internal/index"
	"wayside/boltstore/internal/journal"
	"wayside/boltstore/internal/vfs"
	"wayside/boltstore/internal/volume"
	"wayside/edge"
)

// ErrNoStore says that a directory holds nothing of a store.
var ErrNoStore = errors.New("no store is there")

// Inspection is a data directory that is read as a start would read it, and not changed.
// Nobody can start on it meanwhile. It is for one goroutine.
type Inspection struct {
	// Progress, if set, counts the entries that Check has read.
	Progress backup.Progress

	dir      string
	table    *index.Table
	lock     *os.File
	names    []os.DirEntry
	meta     format.StoreMeta
	lease    int64  // ledger IDs below it may have been used
	lastMain uint64 // number of the main file, according to the ID file
	main     *volume.File
	handle   *os.File       // of main
	tree     *boltfile.File // of the main file, nil if nothing of it can be read
	findings []Finding      // of opening
	corrupt  map[uint64]bool
	setAside []string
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
	i := &Inspection{dir: dir, lock: lock, names: names, corrupt: map[uint64]bool{}, table: index.NewTable(nil)}
	if err == nil {
		err = i.open()
	}
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", errors.Join(err, i.Close()))
	}
	return i, nil
}

// Close ends the inspection.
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

// Repairable are the findings at opening that salvaging does something about.
func (i *Inspection) Repairable() (list []Finding) {
	for _, f := range i.findings {
		if f.Repairable {
			list = append(list, f)
		}
	}
	return list
}

// open reads what a start would: the main file, the table of topics, the journal.
func (i *Inspection) open() error {
	var files []uint64
	segments := false
	for _, e := range i.names {
		n, aside, ok := format.ParseFileName(e.Name())
		switch {
		case ok && aside:
			i.setAside = append(i.setAside, e.Name())
		case ok:
			files = append(files, n)
		}
		segments = segments || strings.HasSuffix(e.Name(), ".seg")
	}
	noted, err := i.readIDs()
	if err != nil {
		return err
	}
	if len(files)+len(i.setAside) == 0 && !segments && !noted {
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

// ReadIDs reads the side file and reports whether it is there.
func (i *Inspection) readIDs() (there bool, err error) {
	var intact bool
	if i.lease, i.lastMain, intact, err = identity.Read(i.dir); errors.Is(err, format.ErrFormat) {
		return true, err
	}
	if err == nil && !intact {
		i.addFinding(Finding{Problem: "the notes about ids cannot be read", Subject: identity.FileName, Advice: "nothing, the next start writes them anew"})
	}
	return err == nil, nil
}

// MainFileCorrupt reports whether a start would set the main file aside and salvage it.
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

// openMain opens the file that a start would serve, or salvage.
func (i *Inspection) openMain(files []uint64) error {
	if len(files) == 0 {
		i.addFinding(Finding{Problem: "there is no data file", Subject: i.dir, Advice: "put it back from a backup: a start would begin with an empty store", Repairable: true})
		return nil
	}
	number := files[len(files)-1]
	f, err := os.Open(filepath.Join(i.dir, format.FileName(number)))
	if err != nil {
		return err
	}
	file := volume.NewFile(number, f.Name(), 0)
	defer func() { file.Adopt(f, i.tree) }()
	i.main, i.handle = file, f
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
		i.addFinding(Finding{Problem: "the main file cannot be served", Subject: fmt.Sprintf("%s, %v", file.Name(), err), Advice: adviceRepair, Repairable: true})
		if i.tree, err = volume.OpenCorrupt(f); err != nil {
			return nil // nothing of it can be read
		}
		i.tree.LimitReads()
	default:
		m := metas[at]
		i.tree = m.State(f)
		if volume.MayHaveLostState(metas, at) {
			i.addFinding(Finding{Problem: "one of the two last states of the main file is damaged, the other is served", Subject: file.Name(), Advice: adviceRepair, Repairable: true})
		}
	}
	if main := i.lastMain; number < main {
		i.addFinding(Finding{Problem: "a newer data file is missing, an older one is served", Subject: format.FileName(main), Advice: "put it back if you have it, or " + adviceRepair, Repairable: true})
	}
	return nil
}

func (i *Inspection) loadMeta() {
	i.meta, _ = format.ReadStoreMeta(i.tree.RootBucket().Bucket(format.BucketMeta)) // openMain has reported corrupt pages
	for _, n := range i.meta.Corrupt {
		i.addFinding(Finding{Problem: "the count of a volume's ledgers is damaged", Subject: format.FileName(n), Advice: "nothing, its file stays for good"})
	}
}

func (i *Inspection) loadTopics() {
	i.lease = max(i.lease, i.meta.Lease, 1)
	_ = format.ForEach(i.tree.RootBucket().Bucket(format.BucketTopicMeta), func(k, v []byte) { // openMain has reported corrupt pages
		n, ok := format.ParseNumberKey(k)
		if !ok {
			return
		}
		name, meta, err := format.DecodeTopicMeta(v)
		if err != nil {
			i.addFinding(Finding{Problem: "a topic's record is damaged", Subject: fmt.Sprintf("topic number %d", n), Advice: adviceRepair, Repairable: true})
			return
		}
		i.table.Topics[name] = &index.Topic{Number: n, Name: name, Meta: meta}
		i.lease = max(i.lease, meta.Open.Info.Ledger+1)
	})
}

// findVolumes puts the listed volumes on the shelf.
func (i *Inspection) findVolumes(files []uint64) {
	for n, v := range i.meta.Volumes {
		f := &volume.File{Number: n, Path: filepath.Join(i.dir, v.Name)}
		st, err := os.Stat(f.Path)
		if err != nil {
			i.addFinding(Finding{Problem: "a volume is missing", Subject: fmt.Sprintf("%s with %d ledgers", v.Name, v.Ledgers), Advice: "put it back if you have it, what lies in it is lost without"})
			continue
		}
		f.Size.Store(st.Size())
		i.table.Files.Put(f, false)
	}
	for _, n := range files {
		if n < i.main.Number && i.meta.Volumes[n] == nil {
			i.addFinding(Finding{Problem: "a volume is not needed any more", Subject: format.FileName(n), Advice: "nothing, the next start deletes it", Note: true})
		}
	}
}

// readJournal replays what the main file does not know, in memory.
func (i *Inspection) readJournal() error {
	if there, err := journal.Exists(i.dir); err != nil || !there {
		if i.meta.Checkpoint > 0 && err == nil {
			i.addFinding(Finding{Problem: "the journal is missing", Subject: i.dir, Advice: "put its files (journal-*.seg) back if you have them, what lay in it is lost without"})
		}
		return err
	}
	o := journal.DefaultOptions()
	o.Dir, o.Logger, o.ReadOnly = i.dir, slog.New(slog.DiscardHandler), true
	var err error
	if i.table.Journal, err = journal.Open(o); err != nil {
		return err
	}
	result, err := i.table.Replay(index.ReplayOptions{Checkpoint: i.meta.Checkpoint, Uptime: i.meta.Uptime, Logger: o.Logger})
	if err != nil {
		return err
	}
	i.lease = max(i.lease, result.NextLedger)
	for _, text := range i.table.Journal.Damage() {
		i.addFinding(Finding{Problem: "the journal is damaged", Subject: text, Advice: adviceNothing, Repairable: true})
	}
	for _, gap := range result.Gaps {
		i.addFinding(Finding{Problem: "the journal is damaged", Subject: fmt.Sprintf("the journal has lost %s: what they brought is missing", gap), Advice: adviceRepair, Repairable: true})
	}
	return nil
}

// sortedTopics are the topics by name.
func (i *Inspection) sortedTopics() []*index.Topic {
	return slices.SortedFunc(maps.Values(i.table.Topics), func(a, b *index.Topic) int { return cmp.Compare(a.Name.String(), b.Name.String()) })
}

// topicState is a topic as a start would load it.
type topicState struct {
	bucket  *boltfile.Bucket // nil if it is unreachable
	reader  *index.Reader
	cursors map[string]edge.CursorState
	corrupt map[string]error // by subscription
	err     error            // why it could not all be read
}

// loadTopic reads a topic's ledgers and cursors, and counts its live bytes.
func (i *Inspection) loadTopic(t *index.Topic) topicState {
	p := topicState{cursors: map[string]edge.CursorState{}, corrupt: map[string]error{}}
	p.bucket, _ = i.tree.Find(format.BucketTopics, format.NumberKey(t.Number))
	for _, name := range [][]byte{format.BucketLedgers, format.BucketCursors} {
		if _, err := i.tree.Find(format.BucketTopics, format.NumberKey(t.Number), name); p.err == nil {
			p.err = err
		}
	}
	closed, corrupt, err := format.ReadLedgers(p.bucket, t.Number)
	if p.err = errors.Join(p.err, err); corrupt > 0 {
		p.err = errors.Join(p.err, fmt.Errorf("metadata of %d ledgers: %w", corrupt, edge.ErrCorrupt))
	}
	p.reader = new(index.Reader)
	p.reader.Init(i.table, t, i.table.AppendDirtyLedgers(closed, t), &t.Meta)
	var marks []format.CursorMark
	err = format.EachNewestCursor(p.bucket, t.Number, i.table.DirtyCursors(t), func(name string, c edge.CursorState, err error) {
		if err != nil {
			p.corrupt[name] = err
		}
		p.cursors[name] = p.reader.CurrentView().UsableCursor(c, err)
		marks = append(marks, format.CursorMark{Name: name, MarkDelete: p.cursors[name].MarkDelete})
	})
	p.err = errors.Join(p.err, err)
	t.Meta.Cursors, t.Meta.Slowest, t.Meta.BacklogBytes = len(marks), format.SlowestMark(marks), 0
	if spans := p.reader.Ledgers(); len(marks) > 0 {
		t.Meta.BacklogBytes = spans.BytesBetween(t.Meta.Slowest, spans.End())
	}
	return p
}

// ErrNeedsRepair says that a directory is damaged in a way that has to be salvaged first.
var ErrNeedsRepair = errors.New("data directory is damaged")
