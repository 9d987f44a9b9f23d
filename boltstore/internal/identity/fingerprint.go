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

// dirFingerprint identifies a physical data directory. Copying the files changes the creation time
// of the ID file, and cloning the whole disk changes the device. Unknown fields are 0.
type dirFingerprint struct {
	created int64 // Unix nanoseconds
	device  uint32
}

// Position and size of the fingerprint in a slot of the ID file.
const (
	fingerprintOffset = 64
	fingerprintSize   = 16
)

// fingerprintOf returns the fingerprint of the ID file f on the given device.
func fingerprintOf(f *os.File, deviceID string) dirFingerprint {
	var fp dirFingerprint
	if deviceID != "" {
		fp.device = max(crc32.ChecksumIEEE([]byte(deviceID)), 1)
	}

	var st unix.Statx_t
	err := unix.Statx(int(f.Fd()), "", unix.AT_EMPTY_PATH, unix.STATX_BTIME, &st)
	if err == nil && st.Mask&unix.STATX_BTIME != 0 {
		fp.created = st.Btime.Sec*int64(time.Second) + int64(st.Btime.Nsec)
	}

	return fp
}

// differs reports whether the fingerprints belong to different directories. It ignores time
// differences that are multiples of 15 minutes, because file systems that store local time shift it
// with the time zone.
func (fp dirFingerprint) differs(current dirFingerprint) bool {
	otherFile := fp.created != 0 && current.created != 0 && (current.created-fp.created)%int64(15*time.Minute) != 0
	otherDevice := fp.device != 0 && current.device != 0 && fp.device != current.device
	return otherFile || otherDevice
}

// withFallback returns fp with its unknown fields taken from other.
func (fp dirFingerprint) withFallback(other dirFingerprint) dirFingerprint {
	return dirFingerprint{cmp.Or(fp.created, other.created), cmp.Or(fp.device, other.device)}
}

func (fp dirFingerprint) encode() []byte {
	return format.AppendCRC(binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(nil, uint64(fp.created)),
		fp.device))
}

// decodeFingerprint returns the zero fingerprint if b is invalid.
func decodeFingerprint(b []byte) (fp dirFingerprint) {
	if v, err := format.CheckCRC(b); err == nil {
		fp = dirFingerprint{int64(binary.LittleEndian.Uint64(v)), binary.LittleEndian.Uint32(v[8:])}
	}

	return fp
}
