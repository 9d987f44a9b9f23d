package creds

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
)

// ReloadingFile is a credential file, or a certificate and key pair, that may be replaced while the
// broker runs. It is checked for changes on every use. A replacement may be incomplete or cut off by
// a power loss, so missing or invalid content leaves the last valid content in use.
type ReloadingFile struct {
	Key    string // configuration key
	Paths  []string
	format format
	log    *slog.Logger

	mu        sync.Mutex
	lastGood  []byte // nil before the first successful read
	lastError string // problem with the current content, if any

	// Every login and every round of rechecks calls Read, so it skips files that are unchanged.
	stats      []os.FileInfo // describes Paths before they were last read; nil stands for an error
	statsSince time.Time     // when stats last changed
	settled    bool          // lastGood is current for as long as stats is
}

// settleTime is the coarsest resolution of modification times, that of FAT. A file that is written
// twice within it may keep its modification time.
const settleTime = 2 * time.Second

// Read reads the files and returns their concatenated content, or the last valid content. It fails
// only if there has never been valid content.
func (f *ReloadingFile) Read() ([]byte, error) {
	f.mu.Lock()
	defer f.mu.Unlock()

	f.updateStatsLocked()
	if f.settled {
		return f.lastGood, nil
	}

	age := time.Since(f.statsSince)
	data, err := f.readAll()
	if err == nil && (f.lastGood == nil || !bytes.Equal(data, f.lastGood)) {
		if err = f.format.check(data); err != nil {
			err = fmt.Errorf("%s: %w", strings.Join(f.Paths, " and "), err)
		}
	}

	switch {
	case err == nil:
		if f.lastGood != nil && !bytes.Equal(data, f.lastGood) {
			f.log.Info("reloaded credential file", "key", f.Key, "file", f.Paths[0])
		}

		f.lastError = ""
		if !bytes.Equal(data, f.lastGood) {
			f.lastGood = data
		}

		f.settled = age > settleTime
	case f.lastGood == nil:
		return nil, err
	case f.lastError != err.Error():
		f.lastError = err.Error()
		f.log.Warn("invalid credential file; keeping the previous content", "key", f.Key, "problem", f.lastError)
	}

	return f.lastGood, nil
}

// readAll returns the decoded and concatenated files.
func (f *ReloadingFile) readAll() ([]byte, error) {
	var parts [][]byte
	for _, name := range f.Paths {
		data, err := f.format.read(name)
		if err != nil {
			return nil, &unreadableError{path: name, cause: err}
		}

		parts = append(parts, data)
	}

	return bytes.Join(parts, []byte("\n")), nil // no trailing newline: a secret key may be binary
}

// unreadableError reports a file that cannot be read.
type unreadableError struct {
	path  string
	cause error
}

func (e *unreadableError) Error() string { return e.path + ": " + exit.OSReason(e.cause) }

// KeyOf returns the configuration key of the file that an error of Read concerns. err may be nil.
func (f *ReloadingFile) KeyOf(err error) string {
	unreadable, _ := errors.AsType[*unreadableError](err)
	switch group := strings.TrimSuffix(f.Key, ".cert_file"); {
	case len(f.Paths) == 1:
		return f.Key
	case unreadable != nil && unreadable.path != f.Paths[0]:
		return group + ".key_file"
	default:
		return group + ".cert_file"
	}
}

func (f *ReloadingFile) updateStatsLocked() {
	stats := make([]os.FileInfo, len(f.Paths))
	for i, name := range f.Paths {
		stats[i], _ = os.Stat(name) // reading the file reports the error
	}

	if !slices.EqualFunc(stats, f.stats, unchanged) {
		f.stats = stats
		f.statsSince = time.Now()
		f.settled = false
	}
}

func unchanged(a, b os.FileInfo) bool {
	return os.SameFile(a, b) && a.Size() == b.Size() && a.Mode() == b.Mode() && a.ModTime().Equal(b.ModTime())
}

// AddProblem reads the file if it has changed, and adds the problem with its content, if any, under the given code.
func (f *ReloadingFile) AddProblem(problems *edge.Problems, code string) {
	add := func(cause, consequence string) {
		p := problems.Add(code, edge.SeverityWarning, "%s: %s", f.Key, cause).Advise("%s", consequence)
		p.Setting = f.Key
	}

	if _, err := f.Read(); err != nil {
		add(err.Error(), "nothing that needs it works until you fix it")
		return
	}

	f.mu.Lock()
	defer f.mu.Unlock()

	if f.lastError != "" {
		add(f.lastError, "using the previous content")
	}
}
