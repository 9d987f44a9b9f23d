package host

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"
)

// Machine identifies a device. Unknown fields are empty.
type Machine struct {
	boardSerial string // hardware serial number; not copied with a disk image
	machineID   string // assigned when the operating system was installed
}

// ThisMachine returns the identity of the local machine.
func ThisMachine() Machine {
	return Machine{
		boardSerial: firstWord("/sys/firmware/devicetree/base/serial-number", "/sys/class/dmi/id/product_uuid"),
		machineID:   firstWord("/etc/machine-id", "/var/lib/dbus/machine-id"),
	}
}

func (m Machine) encode() string { return m.boardSerial + "\n" + m.machineID }

// differs reports whether stored encodes another machine. The board serial takes precedence,
// because reinstalling the operating system changes the machine ID.
func (m Machine) differs(stored string) bool {
	board, system, _ := strings.Cut(stored, "\n")
	if board != "" && m.boardSerial != "" {
		return board != m.boardSerial
	}
	return system != "" && m.machineID != "" && system != m.machineID
}

// firstWord returns the first word of the first file that is readable and not empty.
func firstWord(files ...string) string {
	for _, name := range files {
		text, _ := os.ReadFile(name) // try the next file
		if words := strings.Fields(strings.ReplaceAll(string(text), "\x00", " ")); len(words) > 0 {
			return words[0]
		}
	}
	return ""
}

// DeviceSerial returns the serial number of the storage device that holds path, or "".
func DeviceSerial(path string) string {
	device := sysfsDevice(path)
	if device == "" {
		return ""
	}
	disk := filepath.Dir(device) // if device is a partition
	return firstWord(device+"/device/cid", disk+"/device/cid", device+"/device/serial", disk+"/device/serial")
}

// sysfsDevice returns the sysfs directory of the block device that holds path, or "".
func sysfsDevice(path string) string {
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return ""
	}
	link := fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev))) //nolint:unconvert // the field type depends on the architecture
	device, err := filepath.EvalSymlinks(link)
	if err != nil {
		return ""
	}
	return device
}

// DeviceBytesWritten returns the bytes that all processes have written since boot to the device
// that holds path, or 0 if that is unknown.
func DeviceBytesWritten(path string) int64 {
	const writtenField, sectorSize = 6, 512 // the seventh field counts 512-byte sectors on every device
	text, err := os.ReadFile(sysfsDevice(path) + "/stat")
	if fields := strings.Fields(string(text)); err == nil && len(fields) > writtenField {
		n, _ := strconv.ParseInt(fields[writtenField], 10, 64)
		return n * sectorSize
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
