package uplink

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// readFiles returns the contents of the files in a data directory.
func readFiles(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	files := map[string][]byte{}
	names, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range names {
		if files[e.Name()], err = os.ReadFile(filepath.Join(dir, e.Name())); err != nil {
			t.Fatal(err)
		}
	}
	return files
}

// restoreFiles overwrites a data directory in place, like a restored disk image. The files keep
// their identity.
func restoreFiles(t *testing.T, dir string, files map[string][]byte) {
	t.Helper()
	for name := range readFiles(t, dir) {
		if files[name] == nil {
			if err := os.Remove(filepath.Join(dir, name)); err != nil {
				t.Fatal(err)
			}
		}
	}
	for name, data := range files {
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// A card that ignores flushes loses writes without a trace, after the cloud has received their messages.
func TestLostLastWritesAreNotAnEdgeIDConflict(t *testing.T) {
	cloud, dir := newFixture(t, nil), filepath.Join(t.TempDir(), "data")
	o := testOptions(cloud.up.opts.URL, Route{From: "in", To: "out-a"})
	forward := func(from, to, total int) (codes []string) {
		fx := newDiskFixture(t, dir, o)
		defer fx.close()
		fx.publish("in", from, to)
		cloud.expect("out-a", total)
		fx.drained()
		status := fx.up.Status()
		for _, p := range status.Problems() {
			codes = append(codes, p.Code)
		}
		return codes
	}
	forward(0, 3, 3)
	onCard := readFiles(t, dir)
	forward(3, 6, 6)
	restoreFiles(t, dir, onCard)
	if codes := forward(6, 8, 8); !slices.Equal(codes, []string{"uplink_cloud_ahead"}) {
		t.Errorf("health reports %q, want only uplink_cloud_ahead", codes)
	}
	if codes := forward(8, 9, 9); len(codes) > 0 {
		t.Errorf("the next start reports %q", codes)
	}
}
