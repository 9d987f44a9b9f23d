package passwd

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode"
	"unicode/utf8"

	"wayside/edge"
	"wayside/edge/frontend/auth"
)

// User is a line of the password file.
type User = auth.User

// The errors of an edit, apart from those of the file system.
var (
	ErrExists   = errors.New("the user already exists")
	ErrNotFound = errors.New("the user does not exist")
)

// Generate returns a random password of letters and digits, and its hash.
func Generate() (password, hash string) { return auth.GeneratePassword() }

// Hash returns the hash of a password that a person has chosen, or an error if clients could not use it.
func Hash(password string) (string, error) {
	var sent edge.Credentials
	sent.SetPassword("", []byte(password))
	switch {
	case password == "" || len(password) > 72:
		return "", fmt.Errorf("the password has %d bytes, must have 1 to 72", len(password))
	case strings.ContainsFunc(password, unicode.IsControl):
		return "", errors.New("the password must be one line without control characters")
	case sent.Method != "basic":
		return "", errors.New("the password would be taken for a token: choose one that does not start with eyJ")
	}
	return auth.HashPassword(password)
}

// CheckName returns an error unless name can be a user name.
func CheckName(name string) error {
	switch {
	case name == "" || len(name) > 255:
		return fmt.Errorf("the user name has %d bytes, must have 1 to 255", len(name))
	case !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return r == ':' || !unicode.IsPrint(r) }):
		return fmt.Errorf("user name %q must consist of printable characters other than the colon", name)
	case name[0] == '#' || name != strings.TrimSpace(name):
		return fmt.Errorf("user name %q must not start with # or a space, or end with a space", name)
	}
	return nil
}

// Add appends a user, or returns ErrExists. A missing file is created with mode 0640, and the owner and group of
// its directory.
func Add(path string, u User) error {
	if err := CheckName(u.Name); err != nil {
		return err
	}
	if _, err := auth.ParseUser(u.Line()); err != nil {
		return err
	}
	return edit(path, func(lines []string) ([]string, error) {
		if slices.ContainsFunc(lines, isLineOf(u.Name)) {
			return nil, ErrExists
		}
		return append(lines, u.Line()), nil
	})
}

// Remove deletes all lines of a user, or returns ErrNotFound.
func Remove(path, name string) error {
	return edit(path, func(lines []string) ([]string, error) {
		if !slices.ContainsFunc(lines, isLineOf(name)) {
			return nil, ErrNotFound
		}
		return slices.DeleteFunc(lines, isLineOf(name)), nil
	})
}

// Change lets change edit a user, or returns ErrNotFound. It fails if the user could not log in afterwards.
func Change(path, name string, change func(*User)) error {
	return edit(path, func(lines []string) ([]string, error) {
		for i, line := range slices.Backward(lines) { // the broker uses the last line of a name
			if u, _ := auth.ParseUser(line); u.Name == name && name != "" {
				if change(&u); u.Unreadable { // the new line would have no restrictions
					_, err := auth.ParseUser(line)
					return nil, err
				}
				lines[i] = u.Line()
				_, err := auth.ParseUser(lines[i])
				return lines, err
			}
		}
		return nil, ErrNotFound
	})
}

func isLineOf(name string) func(string) bool {
	return func(line string) bool {
		u, _ := auth.ParseUser(line)
		return u.Name == name && name != ""
	}
}

// edit replaces the lines of the file, each with its newline, by the result of change. It locks the directory,
// because a lock on the file would not outlast its replacement.
func edit(path string, change func(lines []string) ([]string, error)) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	if err := syscall.Flock(int(dir.Fd()), syscall.LOCK_EX); err != nil {
		return &fs.PathError{Op: "lock", Path: dir.Name(), Err: err}
	}
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if len(data) > 0 && data[len(data)-1] != '\n' {
		data = append(data, '\n')
	}
	lines, err := change(slices.Collect(strings.Lines(string(data))))
	if err != nil {
		return err
	}
	if err := replace(path, strings.Join(lines, "")); err != nil {
		return err
	}
	return dir.Sync()
}

// replace renames a synced file with the given content to path.
func replace(path, content string) error {
	mode := fs.FileMode(0o640)
	model, err := os.Stat(path)
	existed := err == nil
	if existed {
		mode = model.Mode().Perm()
	} else if model, err = os.Stat(filepath.Dir(path)); err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+"-*")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	owner := model.Sys().(*syscall.Stat_t)
	if err := f.Chown(int(owner.Uid), int(owner.Gid)); err != nil && existed {
		return err
	} else if err != nil {
		mode = 0o600 // the group is not the intended one
	}
	_, err = f.WriteString(content)
	if err := cmp.Or(err, f.Chmod(mode), f.Sync()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}
