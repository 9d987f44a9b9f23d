package identity

import (
	"cmp"
	"encoding/binary"
	"hash/crc32"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"wayside/boltstore/internal/format"
)

// dirFingerprint tells where a data directory is: when its side file was made there, which no copy takes
// along, and on which medium, which an image of a whole card does not. What is not known is 0.
type dirFingerprint struct {
	created int64 // ns since 1970
	device  uint32
}

// fingerprintOffset is where a note of it lies in a slot of the side file.
const (
	fingerprintOffset = 64
	fingerprintSize   = 16
)

// fingerprintOf asks the file system.
func fingerprintOf(f *os.File, medium string) dirFingerprint {
	var h dirFingerprint
	if medium != "" {
		h.device = max(crc32.ChecksumIEEE([]byte(medium)), 1)
	}
	var st unix.Statx_t
	if err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st); err == nil && st.Mask&unix.STATX_BTIME != 0 {
		h.created = st.Btime.Sec*int64(time.Second) + int64(st.Btime.Nsec)
	}
	return h
}

// differs reports whether a directory that was at home there is a copy here. File systems that keep
// local time move theirs with the time zone, by quarters of an hour.
func (h dirFingerprint) differs(here dirFingerprint) bool {
	return h.created != 0 && here.created != 0 && (here.created-h.created)%int64(15*time.Minute) != 0 ||
		h.device != 0 && here.device != 0 && h.device != here.device
}

// or takes from another what is not known.
func (h dirFingerprint) or(other dirFingerprint) dirFingerprint {
	return dirFingerprint{cmp.Or(h.created, other.created), cmp.Or(h.device, other.device)}
}

func (h dirFingerprint) encode() []byte {
	return format.AppendCRC(binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(nil, uint64(h.created)), h.device))
}

// decodeFingerprint reads a note; one that is not there is of no home.
func decodeFingerprint(b []byte) (h dirFingerprint) {
	if v, err := format.CheckCRC(b); err == nil {
		h = dirFingerprint{int64(binary.LittleEndian.Uint64(v)), binary.LittleEndian.Uint32(v[8:])}
	}
	return h
}
