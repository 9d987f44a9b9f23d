package backup

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSharedDataDirectoryKeepsItsOwner(t *testing.T) {
	for neighbor, want := range map[string]bool{"wayside-000001.db": true, "admin.sock": true, "photos": false} {
		dir := t.TempDir()
		for _, name := range []string{"journal-000001.seg", neighbor} {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		r := &restore{restoreOptions: restoreOptions{data: dir}}
		if _, err := r.planData(t.Context()); r.adoptDataDir != want {
			t.Errorf("beside %s: adoptDataDir is %t, want %t; error: %v", neighbor, r.adoptDataDir, want, err)
		}
	}
}
