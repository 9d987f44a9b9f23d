package backup

import (
	"archive/tar"
	"os"
	"path/filepath"
	"testing"

	"wayside/cmd/wayside/internal/host"
)

func TestPartlyRestoredConfigurationIsRefusedUntilTheRestoreIsRepeated(t *testing.T) {
	dir := t.TempDir()
	r := &restore{restoreOptions: restoreOptions{dir: dir, only: onlyConfig}, archive: &archive{}}
	r.archive.Config = filepath.Join(dir, "wayside.yaml")
	for _, name := range []string{"server.key", "wayside.yaml"} {
		f := file{path: filepath.Join(dir, name), header: &tar.Header{Mode: 0o600}}
		r.archive.files = append(r.archive.files, f)
		r.targets = append(r.targets, target{file: f, root: dir, name: name})
	}

	// A directory in the place of the second file ends the restore after the first one.
	if err := os.Mkdir(r.archive.Config, 0o700); err != nil {
		t.Fatal(err)
	}

	if r.write(t.Context()) == nil || host.CheckConfigRestored(r.archive.Config) == nil {
		t.Fatal("the mix of old and restored files is accepted")
	}

	if err := os.Remove(r.archive.Config); err != nil {
		t.Fatal(err)
	}

	r.targets = r.targets[1:]
	if err := r.write(t.Context()); err != nil {
		t.Fatal(err)
	}

	if err := host.CheckConfigRestored(r.archive.Config); err != nil {
		t.Error(err)
	}
}
