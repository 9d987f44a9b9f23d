package kafka

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"iter"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"wayside/scripts/e2e/harness"
)

func java(t *testing.T) client {
	return driver("java", "java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC",
		"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
		"-cp", harness.Env(t, "WAYSIDE_CLASSPATH"), "Driver")
}

func python(t *testing.T) client {
	c := driver("kafka-python", harness.Env(t, "WAYSIDE_PYTHON"), "python/driver.py")
	c.noNullHeaders = true
	return c
}

func kafkaJS() client {
	c := driver("kafkajs", "node", "node/driver.js")
	c.noNullHeaders = true
	c.noRepeatedHeaders = true
	c.noCodecs = []string{"snappy", "lz4", "zstd"}
	c.givesUp = true

	return c
}

// driver returns a client that runs in a driver process. See the package documentation.
func driver(name, program string, args ...string) client {
	produce := func(ctx context.Context, to target, records iter.Seq[record]) error {
		cmd := command(ctx, program, slices.Concat(args, []string{"produce", to.addr, to.topic, to.codec})...)
		return runProducer(cmd, records, formatRecord)
	}
	consume := func(ctx context.Context, addr, topic, group string, m *member) error {
		cmd := command(ctx, program, slices.Concat(args, []string{"consume", addr, topic, group})...)
		stdin, err := cmd.StdinPipe()
		if err != nil {
			return err
		}

		cmd.Cancel = stdin.Close

		return runConsumer(cmd, func(line string) {
			switch kind, rest, _ := strings.Cut(line, " "); kind {
			case "assigned":
				m.assign(parsePartitions(strings.Fields(rest)))
			case "record":
				m.receive(parseRecord(strings.Fields(rest)))
			}
		})
	}

	return client{name: name, produce: produce, consume: consume}
}

func formatRecord(r record) string {
	encode := func(b []byte) string {
		if b == nil {
			return " -"
		}

		return " x" + hex.EncodeToString(b)
	}
	line := fmt.Sprint(r.timestamp) + encode(r.key) + encode(r.value)
	for _, h := range r.headers {
		line += encode([]byte(h.name)) + encode(h.value)
	}

	return line
}

func parseRecord(fields []string) record {
	decode := func(field string) []byte {
		if field == "-" {
			return nil
		}

		b, _ := hex.AppendDecode([]byte{}, []byte(field[1:]))

		return b
	}
	r := record{
		partition: int32(number(fields[0])),
		offset:    number(fields[1]),
		timestamp: number(fields[2]),
		key:       decode(fields[3]),
		value:     decode(fields[4]),
	}
	for pair := range slices.Chunk(fields[5:], 2) {
		r.headers = append(r.headers, header{string(decode(pair[0])), decode(pair[1])})
	}

	return r
}

func parsePartitions(fields []string) (partitions []int32) {
	for _, f := range fields {
		partitions = append(partitions, int32(number(f)))
	}

	return partitions
}

func number(s string) int64 {
	n, _ := strconv.ParseInt(s, 10, 64)
	return n
}

// runProducer runs cmd with one line of input per record.
func runProducer(cmd *exec.Cmd, records iter.Seq[record], format func(record) string) error {
	var output strings.Builder
	cmd.Stdout = &output
	cmd.Stderr = &output
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}

	if err := cmd.Start(); err != nil {
		return err
	}

	for r := range records {
		if _, err = fmt.Fprintln(stdin, format(r)); err != nil {
			break
		}
	}

	if err := errors.Join(err, stdin.Close(), cmd.Wait()); err != nil {
		return fmt.Errorf("%w; output:\n%s", err, tail(output.String()))
	}

	return nil
}

// runConsumer runs cmd and passes each line of its standard output and error to handle, concurrently.
// The lines of standard error are part of the error if cmd fails.
func runConsumer(cmd *exec.Cmd, handle func(line string)) error {
	var log strings.Builder
	cmd.Stdout = &lineWriter{handle: handle}
	cmd.Stderr = io.MultiWriter(&log, &lineWriter{handle: handle})
	cmd.WaitDelay = harness.Timeout
	if err := cmd.Run(); cmd.ProcessState == nil || !cmd.ProcessState.Success() {
		return fmt.Errorf("%w; output:\n%s", err, tail(log.String()))
	}

	return nil
}

// lineWriter calls handle for each complete line.
type lineWriter struct {
	handle  func(line string)
	partial string
}

func (w *lineWriter) Write(p []byte) (int, error) {
	lines := strings.Split(w.partial+string(p), "\n")
	for _, line := range lines[:len(lines)-1] {
		w.handle(line)
	}

	w.partial = lines[len(lines)-1]

	return len(p), nil
}

// kcat returns kcat, which is built on librdkafka. Its records must not contain tabs or line feeds.
func kcat() client {
	return client{name: "kcat", produce: kcatProduce, consume: kcatConsume, noTimestamps: true}
}

// kcatProduce starts a process for each run of records that need the same flags.
func kcatProduce(ctx context.Context, to target, records iter.Seq[record]) error {
	args := []string{"-P", "-E", "-b", to.addr, "-t", to.topic, "-z", to.codec, "-K", "\t"}
	if to.kills {
		args = append(args, "-X", "enable.idempotence=true", "-X", "reconnect.backoff.max.ms=200")
	}

	next, stop := iter.Pull(records)
	defer stop()

	for r, ok := next(); ok; {
		flags := kcatFlags(r)
		run := func(yield func(record) bool) {
			for ok && slices.Equal(kcatFlags(r), flags) && yield(r) {
				r, ok = next()
			}
		}
		err := runProducer(command(ctx, "kcat", slices.Concat(args, flags)...), run, func(r record) string {
			if r.key == nil {
				return string(r.value)
			}

			return fmt.Sprintf("%s\t%s", r.key, r.value)
		})
		if err != nil {
			return err
		}
	}

	return nil
}

func kcatFlags(r record) (flags []string) {
	if r.value == nil {
		flags = append(flags, "-Z")
	}

	for _, h := range r.headers {
		if h.value == nil {
			flags = append(flags, "-H", h.name)
		} else {
			flags = append(flags, "-H", h.name+"="+string(h.value))
		}
	}

	return flags
}

func kcatConsume(ctx context.Context, addr, topic, group string, m *member) error {
	// Without -E, kcat exits when the broker restarts.
	cmd := command(ctx, "kcat", "-b", addr, "-G", group, "-E", "-u", "-X", "auto.offset.reset=earliest",
		"-f", `record\t%p\t%o\t%T\t%K\t%k\t%S\t%s\t%h\n`, topic)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	nullable := func(length, text string) []byte {
		if length == "-1" {
			return nil
		}

		return []byte(text)
	}
	digits := regexp.MustCompile(`\d+`)

	return runConsumer(cmd, func(line string) {
		if _, partitions, ok := strings.Cut(line, "): assigned: "); ok {
			m.assign(parsePartitions(digits.FindAllString(strings.ReplaceAll(partitions, topic, ""), -1)))
		}

		f := strings.Split(line, "\t")
		if f[0] != "record" || len(f) != 9 {
			return
		}

		r := record{
			partition: int32(number(f[1])),
			offset:    number(f[2]),
			timestamp: number(f[3]),
			key:       nullable(f[4], f[5]),
			value:     nullable(f[6], f[7]),
		}
		for pair := range strings.SplitSeq(f[8], ",") {
			if name, value, ok := strings.Cut(pair, "="); value == "NULL" {
				r.headers = append(r.headers, header{name, nil})
			} else if ok {
				r.headers = append(r.headers, header{name, []byte(value)})
			}
		}

		m.receive(r)
	})
}
