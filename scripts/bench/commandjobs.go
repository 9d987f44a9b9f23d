package main

import (
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"time"
)

const (
	commandStarts = 10 // commands that each publish one message

	// maxLines is the largest input of one command. mosquitto_pub stops early if its 16-bit packet IDs wrap around.
	maxLines = 60_000
)

func waysideCommands(t *trial) error {
	b, err := t.startBroker("wayside")
	if err != nil {
		return err
	}

	flags, err := t.loginFlags(t.preset.sensor)
	if err := errors.Join(err, b.pulsar.prepare(t.tree("home"))); err != nil {
		return err
	}

	flags = append(flags, "--url", b.pulsar.url, "home")
	pub := slices.Concat([]string{t.wayside, "pub"}, flags)

	return t.measureCommands(pub, pub, slices.Concat([]string{t.wayside, "sub"}, flags, []string{"-s", "s", "-n"}))
}

func mosquittoCommands(t *trial) error {
	server, err := t.startMosquitto()
	if err != nil {
		return err
	}

	host, port, err := net.SplitHostPort(server.address)
	if err := errors.Join(err, server.driver.prepare(topic{name: "home", subscriptions: []string{"s"}})); err != nil {
		return err
	}

	flags := []string{"-h", host, "-p", port, "-q", "1", "-t", "home"}

	return t.measureCommands(
		slices.Concat([]string{"mosquitto_pub", "-s"}, flags),
		slices.Concat([]string{"mosquitto_pub", "-l"}, flags),
		slices.Concat([]string{"mosquitto_sub"}, flags, []string{"-i", "homes", "-c", "-C"}))
}

// measureCommands records the CPU time of the commands themselves. As the step "start", pubOne publishes its input. As
// "pub", pubLines publishes each line of its input. As "sub", sub prints as many messages as an added argument says.
func (t *trial) measureCommands(pubOne, pubLines, sub []string) error {
	var total time.Duration

	for range commandStarts {
		_, used, err := runCommand(t.readings[0], pubOne...)
		if err != nil {
			return err
		}

		total += used
	}

	t.record("start", total, commandStarts)

	total = 0

	for first := 0; first < t.count; first += maxLines {
		var lines []byte
		for i := first; i < min(first+maxLines, t.count); i++ {
			lines = append(append(lines, t.readings[i%len(t.readings)]...), '\n')
		}

		_, used, err := runCommand(lines, pubLines...)
		if err != nil {
			return err
		}

		total += used
	}

	t.record("pub", total, t.count)

	all := commandStarts + t.count
	printed, used, err := runCommand(nil, append(sub, strconv.Itoa(all))...)
	if err != nil {
		return err
	}

	t.record("sub", used, all)

	return wantLines("the subscriber's output", printed, all)
}

// backUpAndRestore backs up a running broker with a backlog, restores the data, and consumes the restored backlog. As
// the peer, tar archives and extracts the restored files.
func backUpAndRestore(t *trial) error {
	server, err := waysideWith("pulsar")(t)
	if err != nil {
		return err
	}

	home := t.tree("home")
	if err := t.store(server, home, style{}); err != nil {
		return err
	}

	backup := t.path("backup.tar")
	before := server.cpu()
	_, used, err := runCommand(nil, t.wayside, "backup", backup, "--data", t.path("wayside/data"))
	t.record("backup", used+server.cpu()-before, t.count)

	data := t.path("restored/data")
	err = errors.Join(err, os.Mkdir(t.path("restored"), 0o700), os.Mkdir(t.path("extracted"), 0o700))
	if err != nil {
		return err
	}

	for _, step := range [][]string{
		{"restore", t.wayside, "restore", backup, "--only", "data", "--data", data, "--dir", t.home},
		{"tar-create", "tar", "cf", t.path("files.tar"), "-C", data, "."},
		{"tar-extract", "tar", "xf", t.path("files.tar"), "-C", t.path("extracted")},
	} {
		_, used, err := runCommand(nil, step[1:]...)
		if err != nil {
			return err
		}

		t.record(step[0], used, t.count)
	}

	restored, err := t.startBroker("restored")
	if err != nil {
		return err
	}

	return t.receive(restored.pulsar, home, "s", t.count)
}
