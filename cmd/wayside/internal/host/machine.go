package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Machine tells one from another, as far as it gives itself away; "" is not known.
type Machine struct {
	boardSerial string // serial number, which no image of a card takes along
	machineID   string // id that the operating system was given when it was installed
}

func ThisMachine() Machine {
	return Machine{
		boardSerial: firstWord("/sys/firmware/devicetree/base/serial-number", "/sys/class/dmi/id/product_uuid"),
		machineID:   firstWord("/etc/machine-id", "/var/lib/dbus/machine-id"),
	}
}

func (m Machine) encode() string { return m.boardSerial + "\n" + m.machineID }

// differs reports whether another one was noted. A board is the better witness: where only the
// system is a new one, the same device was installed anew.
func (m Machine) differs(stored string) bool {
	board, system, _ := strings.Cut(stored, "\n")
	if board != "" && m.boardSerial != "" {
		return board != m.boardSerial
	}
	return system != "" && m.machineID != "" && system != m.machineID
}

// firstWord reads the first of some files that says something.
func firstWord(files ...string) string {
	for _, name := range files {
		text, _ := os.ReadFile(name) // what is not there, or not for us, tells nothing
		if words := strings.Fields(strings.ReplaceAll(string(text), "\x00", " ")); len(words) > 0 {
			return words[0]
		}
	}
	return ""
}

// DeviceSerial is the number of the memory card or drive that a directory is on, "" if it has none.
func DeviceSerial(path string) string {
	device := sysfsDevice(path)
	if device == "" {
		return ""
	}
	disk := filepath.Dir(device) // of a partition
	return firstWord(device+"/device/cid", disk+"/device/cid", device+"/device/serial", disk+"/device/serial")
}

// sysfsDevice is the folder in which the system tells of the device that holds a path, "" where
// it does not.
func sysfsDevice(path string) string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return ""
	}
	link := fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev))) //nolint:unconvert // other types elsewhere
	device, err := filepath.EvalSymlinks(link)
	if err != nil {
		return ""
	}
	return device
}

// DeviceBytesWritten is how many bytes the device under a path was told to write since the machine's start,
// by whatever program; 0 if nobody counts.
func DeviceBytesWritten(path string) int64 {
	const sectors, sector = 6, 512 // the seventh figure, in units of so many bytes whatever the device has
	text, err := os.ReadFile(sysfsDevice(path) + "/stat")
	if figures := strings.Fields(string(text)); err == nil && len(figures) > sectors {
		n, _ := strconv.ParseInt(figures[sectors], 10, 64)
		return n * sector
	}
	return 0
}

// VisitDescriptors calls visit for each open file descriptor of this process.
func VisitDescriptors(visit func(fd int)) error {
	entries, err := os.ReadDir("/proc/self/fd")
	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil {
			visit(fd)
		}
	}
	return err
}
