package host

import (
	"fmt"
	"io/fs"
	"testing"
	"testing/fstest"

	"golang.org/x/sys/unix"
)

func TestClockIsSynchronizedOnlyOnceAServerHasAnswered(t *testing.T) {
	for name, c := range map[string]struct {
		state unix.Timex
		want  bool
	}{
		"after a boot":           {unix.Timex{Status: unix.STA_UNSYNC, Maxerror: 16e6, Esterror: 16e6}, false},
		"cleared flag alone":     {unix.Timex{Maxerror: 16e6, Esterror: 16e6}, false},
		"timesyncd":              {unix.Timex{Status: unix.STA_PLL, Maxerror: 500}, true},
		"chrony with rtcsync":    {unix.Timex{Maxerror: 21_000, Esterror: 300}, true},
		"chrony without rtcsync": {unix.Timex{Status: unix.STA_UNSYNC, Maxerror: 21_000, Esterror: 300}, true},
		"NTPsec at its start":    {unix.Timex{Status: unix.STA_PLL, Maxerror: 16, Esterror: 16}, false},
		"NTPsec an hour offline": {unix.Timex{Status: unix.STA_PLL, Maxerror: 1_800_016, Esterror: 16}, false},
		"NTPsec with a server":   {unix.Timex{Status: unix.STA_PLL, Maxerror: 40_000, Esterror: 700}, true},
		"a jitter of 16":         {unix.Timex{Status: unix.STA_PLL, Maxerror: 900, Esterror: 16, Offset: -4}, true},
	} {
		if got := isSynchronized(&c.state); got != c.want {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestOnlyAMachineWithoutASourceOfTimeLacksHardwareTime(t *testing.T) {
	const (
		board  = "devices/system/cpu/cpu0/of_node"
		first  = "class/rtc/rtc0/since_epoch"
		second = "class/rtc/rtc1/since_epoch"
	)
	link := &fstest.MapFile{Mode: fs.ModeSymlink, Data: []byte("../../../../firmware/devicetree/base/cpus/cpu@0")}
	running := &fstest.MapFile{Data: fmt.Appendln(nil, EarliestTime().AddDate(20, 0, 0).Unix())}
	restarted := &fstest.MapFile{Data: []byte("25\n")}

	for name, c := range map[string]struct {
		sys  fstest.MapFS
		want bool
	}{
		"Pi 4":                        {fstest.MapFS{board: link}, true},
		"Pi 5 without a battery":      {fstest.MapFS{board: link, first: restarted}, true},
		"Pi 5 with a battery":         {fstest.MapFS{board: link, first: running}, false},
		"Pi 5 with a clock module":    {fstest.MapFS{board: link, first: restarted, second: running}, false},
		"clock that cannot be read":   {fstest.MapFS{board: link, "class/rtc/rtc0/name": {}}, true},
		"PC":                          {fstest.MapFS{first: running}, false},
		"PC with an empty battery":    {fstest.MapFS{first: {Data: []byte("1325376000\n")}}, true},
		"virtual machine without one": {fstest.MapFS{"devices/system/cpu/cpu0/uevent": {}}, false},
	} {
		if got := LacksHardwareTime(c.sys); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
