package uplink

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"wayside/edge"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// The cloud refuses one send and stores those after it. It also denies reading, so the uplink
// cannot find out which arrived: it must resend them all, and count that.
func TestRefusedSendIsResentWhenReadBackIsDenied(t *testing.T) {
	r := newRig(t, nil)
	r.publish("in-a", 10, 11)
	r.settled("in-a")
	lost := false
	r.cloud.set(func() {
		r.cloud.writeOnly = true
		r.cloud.judge = func(s *stubSend) stubAnswer {
			if s.sequence == 1 && !lost {
				lost = true
				return answerLoss
			}
			return answerReceipt
		}
	})
	r.batch("in-a", 11, 14)
	s := r.status("in-a", func(s TopicStatus) bool { return s.Backlog == 0 && s.Sent+s.Duplicates >= 4 })
	got := strings.Fields(texts(r.cloud.frames(t, "out-a", 1)))
	if distinct := slices.Compact(slices.Sorted(slices.Values(got))); strings.Join(distinct, " ") != count(10, 14) {
		t.Fatalf("the cloud has %v", got)
	}
	if twice := int64(len(got) - 4); twice == 0 || s.Repeated < twice {
		t.Errorf("the cloud has %v, and %d are counted as repeated", got, s.Repeated)
	}
	status := r.up.Status()
	if !slices.ContainsFunc(status.Problems(), func(p edge.Problem) bool { return p.Code == "uplink_possible_duplicates" }) {
		t.Errorf("health reports %+v", status.Problems())
	}
}

// Retrying would cost a backoff for each such message.
func TestExcessiveDelayIsDeadLetteredAtOnce(t *testing.T) {
	r := newRig(t, nil)
	r.cloud.set(func() { r.cloud.judge = func(*stubSend) stubAnswer { return answerLongDelay } })
	r.publish("in-a", 0, 1)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.Parked == 1 }); s.Reconnects != 0 {
		t.Errorf("dead-lettered after %d reconnects", s.Reconnects)
	}
}

// A send that is not allowed concerns its topic. The link works, so other topics need not wait.
func TestDisallowedSendDoesNotHoldBackOtherTopics(t *testing.T) {
	r := newRig(t, nil)
	r.cloud.set(func() { r.cloud.judge = func(*stubSend) stubAnswer { return answerRefusal } })
	r.publish("in-a", 0, 1)
	r.status("in-a", func(s TopicStatus) bool { return s.Parked == 1 })
	gate := r.up.link.gate
	gate.mu.Lock()
	defer gate.mu.Unlock()
	if strings.Contains(gate.reason, "NotAllowedError") {
		t.Errorf("all topics had to wait because %s", gate.reason)
	}
}

// One message exceeds the cloud topic's maxMessageSize, which the cloud reveals only by refusing.
func TestCloudTopicSizeLimitDeadLettersOnlyTheLargeMessage(t *testing.T) {
	cloud := findPulsar(t)
	for name, route := range map[string]Route{"plain": {}, "zstd": {Compression: CompressionZstd}} {
		t.Run(name, func(t *testing.T) {
			c, topic := cloud.client(t), fresh("size-limit")
			holdTopics(t, c, topic)
			cloud.admin(t, http.MethodPost, topic+"/maxMessageSize", "20000")
			if err := retry(t.Context(), func() error { // the policy is applied asynchronously
				if !strings.HasSuffix(cloud.admin(t, http.MethodGet, topic+"/maxMessageSize", ""), "20000") {
					return errPass
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			route.From, route.To = "in", topic
			o := DefaultOptions()
			o.URL, o.EdgeID, o.Routes = cloud.url, "edge-under-test", []Route{route}
			l := beginLife(t, filepath.Join(t.TempDir(), "data"), o)
			if err := l.up.Pause(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			large := make([]byte, 25_000)
			rand.Read(large)
			l.publish("in", 0, 150)
			l.put("in", &pulsarpb.MessageMetadata{}, edge.EntryMetadata{}, large)
			l.publish("in", 151, 600)
			if err := l.up.Resume(t.Context(), ""); err != nil {
				t.Fatal(err)
			}
			begin := time.Now()
			l.drained()
			t.Logf("drained in %v", time.Since(begin).Round(time.Millisecond))
			if got, _ := payloads(t, c, topic); got != count(0, 150)+" "+count(151, 600) {
				t.Errorf("the cloud has %s", got)
			}
			// Without a reconnect there was no backoff and no receipt timeout to wait for.
			if s := l.up.Status().Topics[0]; s.Parked != 1 || s.Reconnects+s.Repeated+s.Reordered > 0 {
				t.Errorf("%+v", s)
			}
			l.end()
		})
	}
}

// A backup is made before the topic has a route. The original then drains, and the backup is restored.
func TestCloudRestoredBackupDoesNotResendWhatTheOriginalSent(t *testing.T) {
	cloud := findPulsar(t)
	for _, partitions := range []int{0, 3} {
		t.Run(fmt.Sprint(partitions, " partitions"), func(t *testing.T) {
			c, topic, dir := cloud.client(t), fresh("restored"), filepath.Join(t.TempDir(), "data")
			if partitions > 0 {
				setPartitions(t, http.MethodPut, topic, partitions)
			}
			holdTopics(t, c, topic)
			config := childConfig{URL: cloud.url, Routes: []Route{{From: "other", To: "other"}}}
			l := beginLife(t, dir, config.options())
			l.publish("in", 0, 300)
			l.end()
			backup := backUp(t, dir)
			config.Routes = []Route{{From: "in", To: topic}}
			for _, dir := range []string{dir, backup} {
				l = beginLife(t, dir, config.options())
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				if err := retry(ctx, func() error {
					if s := l.up.Status().Topics; len(s) != 1 || s[0].Sent+s[0].Duplicates < 300 {
						return fmt.Errorf("not drained: %+v", s)
					}
					return nil
				}); err != nil {
					t.Fatal(err)
				}
				l.end()
			}
			if all := everything(t, c, topic); len(all) != 300 {
				t.Errorf("the cloud has %d messages, want 300", len(all))
			}
		})
	}
}

// The built broker loses nothing when the cloud refuses sends with any error code, with or without
// the error arriving, among link cuts and kills. Status counts every duplicate and reordering.
func TestCloudRefusalsLoseNothing(t *testing.T) {
	findPulsar(t)
	faults, limit := int64(32), 4*time.Minute
	if os.Getenv("WAYSIDE_RUN") == "full" {
		faults, limit = 1000, time.Hour
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var left, lost, doubled, late, repeated, reordered, arrived atomic.Int64
	left.Store(faults)
	var running sync.WaitGroup
	for i, s := range sites(t) {
		s.route = []string{"mix_ordering_keys: true", "compression: zstd, mix_ordering_keys: true, provenance: none", "", "mix_ordering_keys: true"}[i%4]
		s.configure(s.args[0])
		if i%4 == 3 {
			setPartitions(t, http.MethodPut, s.name, 3)
		}
		if err := s.begin(ctx, 100*time.Millisecond); err != nil {
			t.Fatal(err)
		}
		running.Go(func() {
			for left.Add(-1) >= 0 {
				if err := s.refuseOne(ctx); err != nil {
					t.Error(err)
					break
				}
			}
			got, counted, err := s.drainAndCompare(ctx)
			switch {
			case err != nil:
				t.Error(err)
			case got.lost+got.changed > 0, int64(got.doubled) > counted.Repeated,
				int64(got.disordered) < counted.Reordered, int64(got.disordered) > counted.Reordered+counted.Repeated:
				t.Errorf("%s: %v; status has %+v", s.name, &got, counted)
			}
			arrived.Add(int64(got.arrived))
			lost.Add(int64(got.lost))
			doubled.Add(int64(got.doubled))
			late.Add(int64(got.disordered))
			repeated.Add(counted.Repeated)
			reordered.Add(counted.Reordered)
		})
	}
	running.Wait()
	t.Logf("%d refusals, %d messages arrived: %d lost, %d duplicated (status: %d), %d out of order (status: %d)",
		faults, arrived.Load(), lost.Load(), doubled.Load(), repeated.Load(), late.Load(), reordered.Load())
	if late.Load()+lost.Load() == 0 {
		t.Error("no send overtook a refused one: the faults are too weak")
	}
}

// refuseOne has one of the next sends refused in a random way, and may add a cut or a kill.
func (s *site) refuseOne(ctx context.Context) error {
	codes := slices.Sorted(maps.Keys(pulsarpb.ServerError_name))
	r := &wiretest.Refusal{
		Code: pulsarpb.ServerError(codes[s.rng.IntN(len(codes))]), Message: "injected",
		Corrupt: s.rng.IntN(5) == 0, LoseReply: s.rng.IntN(2) == 0,
	}
	skip, refused := s.rng.IntN(12), make(chan struct{})
	s.proxy.RefuseSends(func(wire.Send) *wiretest.Refusal {
		if skip--; skip != -1 {
			return nil
		}
		close(refused)
		return r
	})
	select {
	case <-refused:
	case <-ctx.Done():
		return fmt.Errorf("%s: no send came: %w", s.name, ctx.Err())
	}
	time.Sleep(time.Duration(s.rng.IntN(300)) * time.Millisecond)
	kill := s.rng.IntN(3) == 0
	if kill {
		if err := s.end(os.Kill); err != nil {
			return err
		}
	}
	if r.LoseReply || s.rng.IntN(4) == 0 {
		s.proxy.ResetAll()
	}
	if kill {
		return s.revive(ctx)
	}
	return nil
}

// irregularities are the counters of a topic in the broker's status.
type irregularities struct{ Backlog, Repeated, Reordered int64 }

// drainAndCompare stops the sensor, waits for an empty backlog, and compares the cloud topic with
// what was published.
func (s *site) drainAndCompare(ctx context.Context) (tally, irregularities, error) {
	n, err := s.stopSensor(ctx)
	if err != nil {
		return tally{}, irregularities{}, err
	}
	var counted irregularities
	defer http.DefaultClient.CloseIdleConnections()
	err = retry(ctx, func() error {
		reply, err := http.Get("http://" + s.admin + "/admin/v2/wayside/status")
		if err != nil {
			return err
		}
		defer reply.Body.Close()
		var status struct {
			Sections struct {
				Uplink struct {
					Uncounted int
					Topics    []irregularities
				}
			}
		}
		if err := json.NewDecoder(reply.Body).Decode(&status); err != nil {
			return err
		}
		u := status.Sections.Uplink
		if len(u.Topics) != 1 || u.Uncounted > 0 || u.Topics[0].Backlog > 0 {
			return fmt.Errorf("%s is not drained: %+v", s.name, u)
		}
		counted = u.Topics[0]
		return nil
	})
	if err != nil {
		return tally{}, counted, err
	}
	got, err := s.compareSent(ctx, n)
	return got, counted, err
}
