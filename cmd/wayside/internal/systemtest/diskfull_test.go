package systemtest

import (
	"errors"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/edgetest"
	"wayside/edge/units"
)

func TestFullDiskRejectsOnlyProducers(t *testing.T) {
	edgetest.OnSmallDisk(t, 32<<20, func(t *testing.T, dir string) {
		b := serve(t, dir, "--set", "topics.backlog_check_interval=100ms", "--set", "storage.when_full=fail")
		c := b.client()
		s, err := c.Subscribe(pulsar.ConsumerOptions{
			Topic:             "full",
			SubscriptionName:  "s",
			ReceiverQueueSize: 10,
			AckWithResponse:   true,
		})
		if err != nil {
			t.Fatal(err)
		}

		o := producerOptions("full")
		o.DisableBatching = true
		o.SendTimeout = 20 * time.Second
		p := newProducer(t, c, o)
		sent, err := publishUntilRejected(t, p)
		if !errors.Is(err, pulsar.ErrProducerBlockedQuotaExceeded) {
			t.Errorf("got %v, want a quota error", err)
		}

		if raceEnabled {
			p.Close()
		}

		t.Logf("refused after %d of 10 KiB: %v", sent, err)
		status, why := b.get("/readyz")
		if status != http.StatusServiceUnavailable || !strings.Contains(why, "no room") {
			t.Errorf("health %d %s", status, why)
		}

		receive(t, s, sent)
		again := &pulsar.ProducerMessage{Payload: []byte(strings.Repeat("y", 10<<10))}
		if !raceEnabled { // the client library's reconnect has a data race
			cmdtest.Eventually(t, "the same producer resumes", func() bool {
				_, err := p.Send(t.Context(), again)
				return err == nil
			})
			receive(t, s, 1)
		}

		cmdtest.Eventually(t, "a new producer is accepted", func() (ok bool) {
			p, err = c.CreateProducer(o)
			return err == nil
		})

		for range 100 {
			if _, err := p.Send(t.Context(), again); err != nil {
				t.Fatal(err)
			}
		}

		receive(t, s, 100)
		cmdtest.Eventually(t, "the broker is ready", func() bool {
			status, _ := b.get("/readyz")
			return status == http.StatusOK
		})
		if n := strings.Count(b.stderr(), "publishing failed"); n != 0 {
			t.Errorf("%d appends failed, want the producer to be refused before the disk is full", n)
		}

		c.Close()
		b.stop()
	})
}

// publishUntilRejected sends 10 KiB messages and returns the number that succeeded and the first
// error.
func publishUntilRejected(t *testing.T, p pulsar.Producer) (sent int, err error) {
	t.Helper()
	body := []byte(strings.Repeat("x", 10<<10))
	for ; sent < 10_000; sent++ {
		if _, err = p.Send(t.Context(), &pulsar.ProducerMessage{Payload: body}); err != nil {
			return sent, err
		}
	}

	t.Fatal("no send was rejected")

	return 0, nil
}

// A full disk must cause neither a crash loop nor data loss.
func TestStartsOnAFullDisk(t *testing.T) {
	edgetest.OnSmallDisk(t, 32<<20, func(t *testing.T, dir string) {
		b := serve(t, dir)
		c := b.client()
		o := producerOptions("full")
		o.DisableBatching = true
		s := newConsumer(t, c, "full", "s")
		publish(t, newProducer(t, c, o), bodies("stored", 200)...)
		s.Close()
		c.Close()
		b.stop()
		free := edgetest.FillDisk(t, dir)
		for again := range 2 {
			b = serve(t, dir, "--set", "storage.when_full=fail", "--set", "topics.backlog_check_interval=100ms")
			c = b.client()
			s = newConsumer(t, c, "full", "s")
			if got := receive(t, s, 50); !slices.Equal(got, bodies("stored", 200)[50*again:50*(again+1)]) {
				t.Errorf("received unexpected messages: %q", got)
			}

			if status, body := b.get("/admin/v2/persistent/public/default/full/stats"); status != http.StatusOK {
				t.Errorf("stats: %d %s", status, body)
			}

			s.Close()
			if again == 0 {
				c.Close()
				b.stop()
			}
		}

		p := newProducer(t, c, o)
		_, err := publishUntilRejected(t, p)
		if !errors.Is(err, pulsar.ErrProducerBlockedQuotaExceeded) {
			t.Errorf("got %v, want a quota error", err)
		}

		p.Close()
		status, why := b.get("/readyz")
		if status != http.StatusServiceUnavailable || !strings.Contains(why, "publishing is refused") {
			t.Errorf("health %d %s", status, why)
		}

		free()
		cmdtest.Eventually(t, "a new producer is accepted", func() (ok bool) {
			if p, err = c.CreateProducer(o); err != nil {
				return false
			}

			defer p.Close()

			_, err = p.Send(t.Context(), &pulsar.ProducerMessage{Payload: []byte("new")})

			return err == nil
		})
		cmdtest.Eventually(t, "the broker is ready", func() bool {
			status, _ := b.get("/readyz")
			return status == http.StatusOK
		})
		c.Close()
		after := crashImage(t, dir) // acknowledgements made while the disk was full must be durable
		b.stop()
		b = serve(t, after)
		c = b.client()
		if got := receive(t, newConsumer(t, c, "full", "s"), 100); !slices.Equal(got, bodies("stored", 200)[100:]) {
			t.Errorf("received unexpected messages: %q", got)
		}

		c.Close()
		b.stop()
	})
}

// Acknowledged messages are kept only while there is space, so they never block producers.
func TestAcknowledgedDataDoesNotFillASmallDisk(t *testing.T) {
	for _, size := range []int64{16 << 20, 32 << 20} {
		t.Run(units.FormatSize(size), func(t *testing.T) {
			if size > 16<<20 {
				skipIfShort(t)
			}

			edgetest.OnSmallDisk(t, size, func(t *testing.T, dir string) {
				b := serve(t, dir, "--set", "storage.when_full=fail")
				c := b.client()
				s := newConsumer(t, c, "kept", "s")
				p := newProducer(t, c, producerOptions("kept"))
				alone := newProducer(t, c, producerOptions("nobody-subscribes"))
				some := slices.Repeat([]string{strings.Repeat("x", 10<<10)}, 20)

				for sent := int64(0); sent < 2*size; sent += 2 * 20 * 10 << 10 {
					publish(t, p, some...)
					publish(t, alone, some...)
					receive(t, s, 20)
				}

				if n := strings.Count(b.stderr(), "publishing failed"); n > 0 {
					t.Errorf("publishing has failed:\n%s", b.stderr())
				}

				c.Close()
				b.stop()
			})
		})
	}
}

// Both conditions would otherwise go unnoticed until the next reboot.
func TestVolatileOrMovedDataDirIsReported(t *testing.T) {
	edgetest.OnSmallDisk(t, 512<<20, func(t *testing.T, dir string) {
		b := serve(t, dir)
		defer b.stop()

		b.waitLog("data directory is on tmpfs; its contents can be lost on reboot")
		run(t, "", "status", "--admin", b.admin).want(t, exit.OK, "data_dir_risk: data directory is on tmpfs", "")
		if err := os.Rename(dir, dir+".gone"); err != nil {
			t.Fatal(err)
		}

		defer os.Rename(dir+".gone", dir)

		got := run(t, "", "status", "--admin", b.admin)
		if !strings.Contains(got.stdout, "WARNING data_dir_misplaced: data directory was moved") ||
			b.metricValue("wayside_disk_warnings") != 2 {
			t.Error(got)
		}
	})
}
