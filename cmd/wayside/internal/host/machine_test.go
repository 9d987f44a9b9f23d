package host

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestFlashIsToldFromOtherDisks(t *testing.T) {
	root := t.TempDir()
	for path, text := range map[string]string{
		"mmc/mmcblk0/mmcblk0p2/partition": "2",
		"pci/nvme0n1/queue/rotational":    "0",
		"ata/sda/queue/rotational":        "1",
		"usb/sdb/queue/rotational":        "1",
		"usb/sdb/removable":               "1",
		"virtio1/vda/queue/rotational":    "0",
		"scsi/sdc/queue/rotational":       "0",
		"scsi/sdc/device/model":           "QEMU HARDDISK",
		"virtual/loop0/queue/rotational":  "0",
		"virtual/dm-0/slaves/.keep":       "",
	} {
		path = filepath.Join(root, path)
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}

	if err := os.Symlink("../../../mmc/mmcblk0/mmcblk0p2", root+"/virtual/dm-0/slaves/mmcblk0p2"); err != nil {
		t.Fatal(err)
	}

	for device, want := range map[string]Medium{
		"mmc/mmcblk0/mmcblk0p2": SDCard, "pci/nvme0n1": SSD, "usb/sdb": SDCard, "virtual/dm-0": SDCard,
		"ata/sda": OtherMedium, "virtio1/vda": OtherMedium, "scsi/sdc": OtherMedium, "virtual/loop0": OtherMedium,
	} {
		if got := mediumOfDevice(filepath.Join(root, device)); got != want {
			t.Errorf("%s: medium = %v, want %v", device, got, want)
		}
	}
}
