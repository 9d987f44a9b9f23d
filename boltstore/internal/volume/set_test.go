package volume

import (
	"errors"
	"path/filepath"
	"testing"

	"wayside/edge"
)

func TestReaderOfARemovedVolumeLearnsThatItsLedgerIsGone(t *testing.T) {
	s := NewSet()
	s.Put(NewFile(1, filepath.Join(t.TempDir(), "deleted"), 0), false)
	f := s.Get(1)
	s.Remove(1)
	if err := f.viewLedger(nil, 1, 1, nil); !errors.Is(err, edge.ErrClosed) {
		t.Errorf("got %v, want ErrClosed", err)
	}
}
