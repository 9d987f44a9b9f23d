package boltstore

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"wayside/boltstore/journal"
	"wayside/edge"
)

// ErrNoStore says that a directory holds nothing of a store.
var ErrNoStore = errors.New("no store is there")

// Inspection is a data directory that is read as a start would read it, and not changed.
// Nobody can start on it meanwhile. It is for one goroutine.
type Inspection struct {
	// Progress, if set, counts the entries that Check has read.
	Progress Progress

	dir      string
	table    *table
	lock     *os.File
	names    []os.DirEntry
	meta     storeMeta
	lease    int64  // ledger IDs below it may have been used
	lastMain uint64 // number of the main file, according to the ID file
	main     *file
	handle   *os.File  // of main
	tree     *treeFile // of the main file, nil if nothing of it can be read
	findings []Finding // of opening
	corrupt  map[uint64]bool
	setAside []string
}

// Inspect opens a data directory for reading. It returns boltstore.ErrLocked if a broker is
// using it, ErrNoStore if it holds no store, and boltstore.ErrFormat if it has another format.
func Inspect(dir string) (*Inspection, error) {
	if _, err := os.Stat(dir); err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}
	lock, err := lockDirShared(dir)
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", err)
	}
	names, err := os.ReadDir(dir)
	i := &Inspection{dir: dir, lock: lock, names: names, corrupt: map[uint64]bool{}, table: newTable(nil)}
	if err == nil {
		err = i.open()
	}
	if err != nil {
		return nil, fmt.Errorf("inspect store: %w", errors.Join(err, i.Close()))
	}
	return i, nil
}

// lockDirShared takes the directory for reading. One that never had a lock file is taken as it
// is: none is made.
func lockDirShared(dir string) (*os.File, error) {
	f, err := os.Open(filepath.Join(dir, lockFileName))
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	if err = syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB); err == syscall.EWOULDBLOCK {
		err = fmt.Errorf("%s: %w", dir, errLocked)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// Close ends the inspection.
func (i *Inspection) Close() error {
	err := i.table.files.closeAll()
	if i.table.journal != nil {
		err = errors.Join(err, i.table.journal.Close())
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
		n, aside, ok := parseFileName(e.Name())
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

// readIDs reads the side file and reports whether it is there.
func (i *Inspection) readIDs() (there bool, err error) {
	var intact bool
	if i.lease, i.lastMain, intact, err = readIDs(i.dir); errors.Is(err, errFormat) {
		return true, err
	}
	if err == nil && !intact {
		i.addFinding(Finding{Problem: "the notes about ids cannot be read", Subject: idFileName, Advice: "nothing, the next start writes them anew"})
	}
	return err == nil, nil
}

// mainFileCorrupt reports whether a start would set the main file aside and salvage it.
func (i *Inspection) mainFileCorrupt() bool { return i.main != nil && i.corrupt[i.main.number] }

// Scan calls visit with the position and metadata of each readable entry of a topic, in order,
// until visit returns false.
func (i *Inspection) Scan(name edge.TopicName, visit func(edge.Position, edge.EntryMetadata) bool) error {
	t := i.table.topics[name]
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
	f, err := os.Open(filepath.Join(i.dir, fileName(number)))
	if err != nil {
		return err
	}
	file := newFile(number, f.Name(), 0)
	defer func() { file.adopt(f, i.tree) }()
	i.main, i.handle = file, f
	i.table.files.put(file, true)
	if st, err := f.Stat(); err == nil {
		file.size.Store(st.Size())
	}
	metas, at, err := newestIntactState(f, nil)
	switch {
	case errors.Is(err, errFormat):
		return err
	case err != nil:
		i.corrupt[number] = true
		i.addFinding(Finding{Problem: "the main file cannot be served", Subject: fmt.Sprintf("%s, %v", file.name(), err), Advice: adviceRepair, Repairable: true})
		if i.tree, err = openCorrupt(f); err != nil {
			return nil // nothing of it can be read
		}
		i.tree.limitReads()
	default:
		m := metas[at]
		i.tree = m.state(f)
		if mayHaveLostState(metas, at) {
			i.addFinding(Finding{Problem: "one of the two last states of the main file is damaged, the other is served", Subject: file.name(), Advice: adviceRepair, Repairable: true})
		}
	}
	if main := i.lastMain; number < main {
		i.addFinding(Finding{Problem: "a newer data file is missing, an older one is served", Subject: fileName(main), Advice: "put it back if you have it, or " + adviceRepair, Repairable: true})
	}
	return nil
}

func (i *Inspection) loadMeta() {
	i.meta, _ = readStoreMeta(i.tree.rootBucket().Bucket(bucketMeta)) // openMain has reported corrupt pages
	for _, n := range i.meta.corrupt {
		i.addFinding(Finding{Problem: "the count of a volume's ledgers is damaged", Subject: fileName(n), Advice: "nothing, its file stays for good"})
	}
}

func (i *Inspection) loadTopics() {
	i.lease = max(i.lease, i.meta.lease, 1)
	_ = forEach(i.tree.rootBucket().Bucket(bucketTopicMeta), func(k, v []byte) { // openMain has reported corrupt pages
		n, ok := parseNumberKey(k)
		if !ok {
			return
		}
		name, meta, err := decodeTopicMeta(v)
		if err != nil {
			i.addFinding(Finding{Problem: "a topic's record is damaged", Subject: fmt.Sprintf("topic number %d", n), Advice: adviceRepair, Repairable: true})
			return
		}
		i.table.topics[name] = &topic{number: n, name: name, meta: meta}
		i.lease = max(i.lease, meta.open.info.Ledger+1)
	})
}

// findVolumes puts the listed volumes on the shelf.
func (i *Inspection) findVolumes(files []uint64) {
	for n, v := range i.meta.volumes {
		f := &file{number: n, path: filepath.Join(i.dir, v.name)}
		st, err := os.Stat(f.path)
		if err != nil {
			i.addFinding(Finding{Problem: "a volume is missing", Subject: fmt.Sprintf("%s with %d ledgers", v.name, v.ledgers), Advice: "put it back if you have it, what lies in it is lost without"})
			continue
		}
		f.size.Store(st.Size())
		i.table.files.put(f, false)
	}
	for _, n := range files {
		if n < i.main.number && i.meta.volumes[n] == nil {
			i.addFinding(Finding{Problem: "a volume is not needed any more", Subject: fileName(n), Advice: "nothing, the next start deletes it", Note: true})
		}
	}
}

// readJournal replays what the main file does not know, in memory.
func (i *Inspection) readJournal() error {
	if there, err := journal.Exists(i.dir); err != nil || !there {
		if i.meta.checkpoint > 0 && err == nil {
			i.addFinding(Finding{Problem: "the journal is missing", Subject: i.dir, Advice: "put its files (journal-*.seg) back if you have them, what lay in it is lost without"})
		}
		return err
	}
	o := journal.DefaultOptions()
	o.Dir, o.Logger, o.ReadOnly = i.dir, slog.New(slog.DiscardHandler), true
	var err error
	if i.table.journal, err = journal.Open(o); err != nil {
		return err
	}
	result, err := i.table.replay(replayOptions{checkpoint: i.meta.checkpoint, uptime: i.meta.uptime, logger: o.Logger})
	if err != nil {
		return err
	}
	i.lease = max(i.lease, result.nextLedger)
	for _, text := range i.table.journal.Damage() {
		i.addFinding(Finding{Problem: "the journal is damaged", Subject: text, Advice: adviceNothing, Repairable: true})
	}
	for _, gap := range result.gaps {
		i.addFinding(Finding{Problem: "the journal is damaged", Subject: fmt.Sprintf("the journal has lost %s: what they brought is missing", gap), Advice: adviceRepair, Repairable: true})
	}
	return nil
}
