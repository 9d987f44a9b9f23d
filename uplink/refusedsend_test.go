package uplink

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

// The cloud refuses one send and stores those after it. It also denies reading, so the uplink
// cannot find out which arrived: it must resend them all, and count that.
func TestRefusedSendIsResentWhenReadBackIsDenied(t *testing.T) {
	r := newFixture(t, nil)
	r.publish("in-a", 10, 11)
	r.settled("in-a")
	lost := false
	r.cloud.set(func() {
		r.cloud.writeOnly = true
		r.cloud.judge = func(s *fakeSend) fakeAnswer {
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
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.judge = func(*fakeSend) fakeAnswer { return answerLongDelay } })
	r.publish("in-a", 0, 1)
	if s := r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 }); s.Reconnects != 0 {
		t.Errorf("dead-lettered after %d reconnects", s.Reconnects)
	}
}

// A send that is not allowed concerns its topic. The link works, so other topics need not wait.
func TestDisallowedSendDoesNotHoldBackOtherTopics(t *testing.T) {
	r := newFixture(t, nil)
	r.cloud.set(func() { r.cloud.judge = func(*fakeSend) fakeAnswer { return answerRefusal } })
	r.publish("in-a", 0, 1)
	r.status("in-a", func(s TopicStatus) bool { return s.DeadLetters == 1 })
	gate := r.up.pool.Breaker
	if reason, _, _ := gate.State(); strings.Contains(reason, "NotAllowedError") {
		t.Errorf("all topics had to wait because %s", reason)
	}
}

// One message exceeds the cloud topic's MaxMessageSize, which the cloud reveals only by refusing.
func TestCloudTopicSizeLimitDeadLettersOnlyTheLargeMessage(t *testing.T) {
	cloud := findPulsar(t)
	for name, r := range map[string]Route{"plain": {}, "zstd": {Compression: CompressionZstd}} {
		t.Run(name, func(t *testing.T) {
			c, topic := cloud.client(t), fresh("size-limit")
			holdTopics(t, c, topic)
			cloud.admin(t, http.MethodPost, topic+"/maxMessageSize", "20000")
			if err := retry(t.Context(), func() error { // the policy is applied asynchronously
				if !strings.HasSuffix(cloud.admin(t, http.MethodGet, topic+"/maxMessageSize", ""), "20000") {
					return errNotYet
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
			r.From, r.To = "in", topic
			o := DefaultOptions()
			o.URL, o.EdgeID, o.Routes = cloud.url, "edge-under-test", []Route{r}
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
			if s := l.up.Status().Topics[0]; s.DeadLetters != 1 || s.Reconnects+s.Repeated+s.Reordered > 0 {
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
