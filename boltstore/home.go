package boltstore

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// home tells where a data directory is: when its side file was made there, which no copy takes
// along, and on which medium, which an image of a whole card does not. What is not known is 0.
type home struct {
	made   int64 // ns since 1970
	medium uint32
}

// homeAt is where a note of it lies in a slot of the side file.
const (
	homeAt    = 64
	homeBytes = 16
)

// homeOf asks the file system.
func homeOf(f *os.File, medium string) home {
	var h home
	if medium != "" {
		h.medium = max(crc32.ChecksumIEEE([]byte(medium)), 1)
	}
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st); err == nil && st.Mask&unix.STATX_BTIME != 0 {
		h.made = st.Btime.Sec*int64(time.Second) + int64(st.Btime.Nsec)
	}
	return h
}

// moved reports whether a directory that was at home there is a copy here. File systems that keep
// local time move theirs with the time zone, by quarters of an hour.
func (h home) moved(here home) bool {
	return h.made != 0 && here.made != 0 && (here.made-h.made)%int64(15*time.Minute) != 0 ||
		h.medium != 0 && here.medium != 0 && h.medium != here.medium
}

// or takes from another what is not known.
func (h home) or(other home) home {
	return home{cmp.Or(h.made, other.made), cmp.Or(h.medium, other.medium)}
}

func (h home) encode() []byte {
	return seal(binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(nil, uint64(h.made)), h.medium))
}

// decodeHome reads a note; one that is not there is of no home.
func decodeHome(b []byte) (h home) {
	if v, err := unseal(b); err == nil {
		h = home{int64(binary.LittleEndian.Uint64(v)), binary.LittleEndian.Uint32(v[8:])}
	}
	return h
}

// leaveHome gives topics new ids where the old ones may not go on: something may be missing, or
// the directory is a copy, whose original may have gone on. A copy on a full disk waits for its
// next start with that.
func (rc *recovery) leaveHome() error {
	damaged := rc.store.doubtful
	var commit func()
	if !rc.store.opts.hooks.settled {
		commit, rc.store.copied = rc.store.ids.detachCopy()
	}
	rc.store.doubtful = damaged || rc.store.copied
	var err error
	if rc.store.doubtful {
		if err = rc.store.checkpointer.fileAll(); err == nil {
			err = rc.rebirth()
		}
	}
	switch {
	case !rc.store.copied:
		return err
	case err == nil:
		commit()
		rc.store.logger().Warn("data directory is a copy: its topics go on under new ids, so that nothing takes it for the original", "path", rc.store.opts.Path)
	case damaged || !isFull(err):
		return err
	default:
		rc.store.copied = false
		rc.store.logger().Warn("data directory is a copy, and goes on under the ids of the original: the disk is too full for new ones", "path", rc.store.opts.Path)
	}
	return nil
}
