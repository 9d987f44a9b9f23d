package boltstore

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"wayside/boltstore/internal/boltfile"
)

// simulatedDisk replays the recorded file and directory operations of a child process, and tracks
// which of them are durable.
type simulatedDisk struct {
	lieDepth int                  // number of a file's last synced writes that may also be lost
	reliable string               // name of a file that is exempt from lieDepth
	names    map[string]*diskFile // durable directory entries
	pending  []event              // directory operations since the last directory sync
	visible  map[string]*diskFile // directory entries as the child sees them
}

type diskFile struct {
	synced  []byte
	recent  []event // synced, but may be lost by a device that ignores fsync
	pending []event // writes and truncations since the last sync
}

func newSimulatedDisk() *simulatedDisk {
	return &simulatedDisk{names: map[string]*diskFile{}, visible: map[string]*diskFile{}}
}

func (d *simulatedDisk) apply(ev event) {
	switch ev.kind {
	case eventWrite, eventTruncate:
		if f := d.visible[ev.name]; f != nil {
			f.pending = append(f.pending, ev)
		}
	case eventSync:
		if f := d.visible[ev.name]; f != nil {
			f.recent = append(f.recent, f.pending...)
			n := len(f.recent)
			if ev.name != d.reliable {
				n = max(0, n-d.lieDepth)
			}
			for _, p := range f.recent[:n] {
				f.synced = p.applyTo(f.synced)
			}
			f.recent = slices.Clone(f.recent[n:])
			f.pending = nil
		}
	case eventSyncDir:
		d.names, d.pending = maps.Clone(d.visible), nil
	default:
		d.pending = append(d.pending, ev)
		applyToDir(d.visible, &d.pending[len(d.pending)-1])
	}
}

// applyToDir applies a directory operation to names. A create event yields the same diskFile each
// time it is applied.
func applyToDir(names map[string]*diskFile, ev *event) {
	switch ev.kind {
	case eventCreate:
		if names[ev.name] == nil {
			if ev.file == nil {
				ev.file = &diskFile{}
			}
			names[ev.name] = ev.file
		}
	case eventRename:
		if f := names[ev.name]; f != nil {
			names[ev.to] = f
			delete(names, ev.name)
		}
	case eventUnlink:
		delete(names, ev.name)
	}
}

// cut writes to dir one random state that a power cut could leave.
func (d *simulatedDisk) cut(r *rand.Rand, dir string) error {
	names := maps.Clone(d.names)
	for i := range r.IntN(len(d.pending) + 1) { // a journaling file system preserves their order
		applyToDir(names, &d.pending[i])
	}
	sector := []int64{512, 4096}[r.IntN(2)]
	for _, name := range slices.Sorted(maps.Keys(names)) {
		f := names[name]
		b := f.syncedContent(r)
		for _, i := range r.Perm(len(f.pending)) {
			b = f.pending[i].applyTorn(r, b, sector)
		}
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			return err
		}
	}
	return nil
}

// syncedContent returns the synced content of f, with some of the recent writes lost or torn.
func (f *diskFile) syncedContent(r *rand.Rand) []byte {
	b := bytes.Clone(f.synced)
	rate, from := r.IntN(8), len(f.recent) // loss rate, and the index from which all writes are lost
	if len(f.recent) > 0 && r.IntN(4) == 0 {
		from = r.IntN(len(f.recent))
	}
	for i, ev := range f.recent {
		switch lost := i >= from || r.IntN(8) < rate && r.IntN(4) == 0; {
		case !lost || ev.kind == eventTruncate:
			b = ev.applyTo(b)
		case r.IntN(2) == 0:
			b = ev.applyTorn(r, b, boltfile.PageSize)
		}
	}
	return b
}

// applyTo applies a write or truncation to a file's content.
func (ev event) applyTo(b []byte) []byte {
	if ev.kind == eventTruncate {
		if int(ev.offset) <= len(b) {
			return b[:ev.offset]
		}
		return append(b, make([]byte, int(ev.offset)-len(b))...)
	}
	if end := int(ev.offset) + len(ev.data); end > len(b) {
		b = append(b, make([]byte, end-len(b))...)
	}
	copy(b[ev.offset:], ev.data)
	return b
}

// applyTorn applies all, none or a random subset of the sectors of ev.
func (ev event) applyTorn(r *rand.Rand, b []byte, sector int64) []byte {
	switch r.IntN(3) {
	case 0:
		return b
	case 1:
		return ev.applyTo(b)
	}
	for at, end := ev.offset, ev.offset+int64(len(ev.data)); at < end; {
		next := min((at/sector+1)*sector, end)
		if r.IntN(2) == 0 {
			part := ev
			part.offset, part.data = at, ev.data[at-ev.offset:next-ev.offset]
			b = part.applyTo(b)
		}
		at = next
	}
	return b
}

type eventKind int

const (
	eventStdout   eventKind = iota // a line on standard output
	eventWrite                     // data at offset
	eventTruncate                  // to offset
	eventSync                      // of a file
	eventSyncDir
	eventCreate
	eventRename
	eventUnlink
)

// event is a recorded system call that changes the disk or writes to standard output.
type event struct {
	kind   eventKind
	name   string
	to     string
	offset int64
	data   []byte
	file   *diskFile // the file that a create event created
}

// recording is the sequence of a child's system calls. A write takes effect when it starts, and a
// sync when it returns.
type recording struct {
	dir     string
	events  []event
	started map[string]string // arguments of unfinished calls, by thread ID
}

var (
	straceCall    = regexp.MustCompile(`^(\d+) +(\w+)\((.*)$`)
	straceResumed = regexp.MustCompile(`^(\d+) +<\.\.\. (\w+) resumed>(.*)$`)
	straceFD      = regexp.MustCompile(`^\d+<([^>]*)>`)
)

func parseRecording(t *testing.T, dir, log string) *recording {
	t.Helper()
	f, err := os.Open(log)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r := &recording{dir: dir, started: map[string]string{}}
	lines := bufio.NewReaderSize(f, 1<<20)
	for {
		line, err := lines.ReadString('\n')
		if err == io.EOF {
			break
		}
		if err != nil {
			t.Fatal(err)
		}
		r.parseLine(strings.TrimSuffix(line, "\n"))
	}
	if len(r.events) < 100 {
		t.Fatalf("strace recorded only %d calls, want at least 100", len(r.events))
	}
	return r
}

// parseLine parses one line of strace output. A call that another thread interrupts spans two
// lines.
func (r *recording) parseLine(line string) {
	if m := straceResumed.FindStringSubmatch(line); m != nil {
		if args, ok := r.started[m[1]]; ok {
			delete(r.started, m[1])
			r.callReturned(m[2], args, m[3])
		}
		return
	}
	m := straceCall.FindStringSubmatch(line)
	if m == nil {
		return
	}
	args, unfinished := strings.CutSuffix(m[3], " <unfinished ...>")
	r.callStarted(m[2], args)
	if unfinished {
		r.started[m[1]] = args
	} else {
		r.callReturned(m[2], args, args)
	}
}

// callStarted records the calls that take effect when they start.
func (r *recording) callStarted(call, args string) {
	switch call {
	case "write":
		if strings.HasPrefix(args, "1<") {
			_, data := firstText(args)
			r.events = append(r.events, event{kind: eventStdout, data: data})
		}
	case "pwrite64":
		rest, data := firstText(args)
		fields := strings.Split(strings.TrimLeft(rest, ", "), ", ")
		if len(fields) < 2 {
			return
		}
		offset, err := strconv.ParseInt(strings.TrimRight(strings.Fields(fields[1])[0], ")"), 10, 64)
		if name, ok := r.fileName(args); ok && err == nil {
			r.events = append(r.events, event{kind: eventWrite, name: name, offset: offset, data: data})
		}
	}
}

// callReturned records the calls that take effect when they return successfully.
func (r *recording) callReturned(call, args, result string) {
	if strings.Contains(result, "= -1 ") {
		return
	}
	switch call {
	case "fdatasync", "fsync":
		if m := straceFD.FindStringSubmatch(args); m != nil && unescape(m[1]) == r.dir {
			r.events = append(r.events, event{kind: eventSyncDir})
		} else if name, ok := r.fileName(args); ok {
			r.events = append(r.events, event{kind: eventSync, name: name})
		}
	case "fallocate":
		if name, ok := r.fileName(args); ok {
			fields := strings.Split(args, ", ")
			from, _ := strconv.ParseInt(fields[2], 10, 64)
			size, _ := strconv.ParseInt(strings.TrimRight(strings.Fields(fields[3])[0], ")"), 10, 64)
			r.events = append(r.events, event{kind: eventTruncate, name: name, offset: from + size})
		}
	case "ftruncate":
		if name, ok := r.fileName(args); ok {
			fields := strings.Split(args, ", ")
			size, _ := strconv.ParseInt(strings.TrimRight(strings.Fields(fields[1])[0], ")"), 10, 64)
			r.events = append(r.events, event{kind: eventTruncate, name: name, offset: size})
		}
	case "openat":
		if rest, path := firstText(args); strings.Contains(rest, "O_CREAT") && filepath.Dir(string(path)) == r.dir {
			r.events = append(r.events, event{kind: eventCreate, name: filepath.Base(string(path))})
		}
	case "unlink", "unlinkat":
		if _, path := firstText(args); filepath.Dir(string(path)) == r.dir {
			r.events = append(r.events, event{kind: eventUnlink, name: filepath.Base(string(path))})
		}
	case "rename", "renameat":
		rest, from := firstText(args)
		if _, to := firstText(rest); filepath.Dir(string(to)) == r.dir {
			r.events = append(r.events, event{kind: eventRename, name: filepath.Base(string(from)), to: filepath.Base(string(to))})
		}
	}
}

// fileName returns the name of the file that a call's first argument refers to, and whether that
// file is in the data directory.
func (r *recording) fileName(args string) (string, bool) {
	m := straceFD.FindStringSubmatch(args)
	if m == nil {
		return "", false
	}
	path := unescape(m[1])
	return filepath.Base(path), filepath.Dir(path) == r.dir
}

// firstText decodes the first quoted string in args, and also returns the text after it.
func firstText(args string) (rest string, text []byte) {
	_, args, _ = strings.Cut(args, `"`)
	quoted, rest, _ := strings.Cut(args, `"`)
	text, err := hex.DecodeString(strings.ReplaceAll(quoted, `\x`, ""))
	if err != nil {
		return rest, nil
	}
	return rest, text
}

// unescape decodes a path that strace may have printed in hexadecimal.
func unescape(s string) string {
	if !strings.HasPrefix(s, `\x`) {
		return s
	}
	if b, err := hex.DecodeString(strings.ReplaceAll(s, `\x`, "")); err == nil {
		return string(b)
	}
	return s
}
