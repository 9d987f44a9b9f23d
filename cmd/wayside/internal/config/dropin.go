package config

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/setting"
)

// joinedLists are the keys to which a drop-in adds its entries, so that a fleet's file cannot erase a site's own.
var joinedLists = []string{"rules", "expect", "mqtt.mappings", "uplink.routes", "uplink.downlinks"}

// DropIn is a file that is applied after the main configuration file.
type DropIn struct {
	File string `json:"file"` // its base name decides the order; the rest is only for messages
	Text string `json:"yaml"` // the content of the file
}

// Hash identifies d by the first 8 hex digits of the SHA-256 of its text. A valid file contains no secrets.
func (d DropIn) Hash() string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(d.Text))) }

// DropInDir returns the directory with the drop-ins of a configuration file: NAME.d for NAME.yaml.
func DropInDir(file string) string { return strings.TrimSuffix(file, filepath.Ext(file)) + ".d" }

// StagedFile returns the path at which wayside config apply keeps a drop-in until it is checked. No load reads it.
func StagedFile(file string) string { return filepath.Join(DropInDir(file), ".staged") }

// IsDropInName reports whether a file of this name in a [DropInDir] is read.
func IsDropInName(name string) bool {
	return strings.HasSuffix(name, ".yaml") && !strings.HasPrefix(name, ".")
}

// DropIns returns the paths of the drop-ins of a configuration file, in name order. It returns nil if file is
// empty or the directory does not exist, and an *exit.Error if the directory cannot be read.
func DropIns(file string) (paths []string, _ error) {
	dir := DropInDir(file)
	if _, err := os.Lstat(dir); file == "" || errors.Is(err, fs.ErrNotExist) { // A dangling link is an error.
		return nil, nil
	}

	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, exit.New(exit.Usage, "cannot read the drop-in directory", dir, exit.OSReason(err))
	}

	for _, e := range entries {
		if IsDropInName(e.Name()) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}

	return paths, nil
}

// misnamedDropIns returns the paths of the .yml files that would be drop-ins of file if they ended with .yaml.
func misnamedDropIns(file string) (paths []string) {
	entries, _ := os.ReadDir(DropInDir(file)) // DropIns reports the error.
	for _, e := range entries {
		if name, isYML := strings.CutSuffix(e.Name(), ".yml"); isYML && IsDropInName(name+".yaml") {
			paths = append(paths, filepath.Join(DropInDir(file), e.Name()))
		}
	}

	return paths
}

// Warnings returns a sentence for each file that [ReadInput] has ignored because its name ends with .yml.
func (in Input) Warnings() (warnings []string) {
	for _, path := range in.misnamed {
		warnings = append(warnings, path+" is ignored, because the name of a drop-in must end with .yaml; rename it")
	}

	return warnings
}

// ReadDropIn reads a drop-in from a regular file. The error is an *exit.Error.
func ReadDropIn(path string) (DropIn, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() { // Opening a pipe could block.
		return DropIn{}, exit.New(exit.Usage, "cannot read the configuration", path, "it is not a regular file")
	}

	data, err := readBounded(path)

	return DropIn{File: path, Text: string(data)}, err
}

// ReadInput reads a configuration file, unless file is empty, and its drop-ins. Each of replacements takes the
// place of the drop-in with the same base name, which is not read, or else is added. The error is an *exit.Error.
// If it concerns only a drop-in, the result has the other files.
func ReadInput(file string, replacements ...DropIn) (Input, error) {
	if file == "" {
		return Input{}, nil
	}

	data, err := readBounded(file)
	if err != nil {
		return Input{}, err
	}

	in := Input{File: file, Text: string(data), misnamed: misnamedDropIns(file)}
	in.DropIns, err = ReadDropIns(file, replacements...)

	return in, err
}

// ReadDropIns is like [ReadInput], but reads only the drop-ins.
func ReadDropIns(file string, replacements ...DropIn) ([]DropIn, error) {
	all := slices.Clone(replacements)
	paths, firstErr := DropIns(file)
	for _, path := range paths {
		hasSameName := func(d DropIn) bool { return filepath.Base(d.File) == filepath.Base(path) }
		if slices.ContainsFunc(replacements, hasSameName) {
			continue
		}

		if d, err := ReadDropIn(path); err != nil {
			firstErr = cmp.Or(firstErr, err)
		} else {
			all = append(all, d)
		}
	}

	slices.SortStableFunc(all, func(a, b DropIn) int {
		return strings.Compare(filepath.Base(a.File), filepath.Base(b.File))
	})

	return all, firstErr
}

// files returns the names of the main file and of the drop-ins.
func (in Input) files() (names []string) {
	if in.File != "" {
		names = append(names, in.File)
	}

	for _, d := range in.DropIns {
		names = append(names, d.File)
	}

	return names
}

var keyInMessage = regexp.MustCompile(`[a-z]+(\.[a-z0-9_]+)+`)

// locateWithOtherKey is like Locate. If the message names a key that another file sets, it adds that place.
func (l *Loaded) locateWithOtherKey(p setting.Problem) FieldError {
	located := l.Locate(p)
	for _, key := range keyInMessage.FindAllString(p.Message, -1) {
		if at, ok := l.origins[key]; ok && len(l.Input.DropIns) > 0 && at.source != located.pos.source {
			located.message += fmt.Sprintf(" (%s is set in %v)", key, at.position(at.node))
		}
	}

	return located
}

// isInJoinedList reports whether path is that of one of joinedLists, or leads into one.
func isInJoinedList(path string) bool {
	list, _, _ := strings.Cut(path, "[")
	return slices.Contains(joinedLists, list)
}

// locateInJoinedList is like Locate for a problem in one of joinedLists. If the problem is a conflict between the
// entries of several files, the message names them. The validators see only the joined lists, so it finds those
// files by leaving out the entries of each file that the problem does not need.
func (l *Loaded) locateInJoinedList(p setting.Problem, lookupEnv func(string) (string, bool)) FieldError {
	located := l.Locate(p)
	var involved, leftOut []string
	for _, file := range l.Input.files() {
		trial, _, _ := l.Input.decode(lookupEnv, append(leftOut, file)) // The whole input has been decoded.
		problems := trial.validate()
		i := slices.IndexFunc(problems, func(q setting.Problem) bool { return q.Message == p.Message })
		if i < 0 {
			involved = append(involved, file)
		} else {
			leftOut = append(leftOut, file)
			located = trial.Locate(problems[i])
		}
	}

	if len(involved) > 1 {
		located.message += " (the conflict is between " + strings.Join(involved, " and ") + ")"
	}

	return located
}
