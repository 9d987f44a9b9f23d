package config

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestReadSchemaNeitherBlocksNorReadsAHugeFile(t *testing.T) {
	pipe := filepath.Join(t.TempDir(), "pipe")
	huge := filepath.Join(t.TempDir(), "huge")
	for _, err := range []error{syscall.Mkfifo(pipe, 0o600), os.WriteFile(huge, nil, 0o600), os.Truncate(huge, 1<<36)} {
		if err != nil {
			t.Fatal(err)
		}
	}

	for file, want := range map[string]string{pipe: "not a regular file", huge: "larger than"} {
		if _, err := ReadSchema(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", file, err, want)
		}
	}
}
