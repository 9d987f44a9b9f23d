package cluster

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
	"wayside/wire/wiretest"
)

// stallTime is how long the bookies are frozen.
const stallTime = 15 * time.Second

// A fleet is a few sites that share a namespace and receive the same commands.
type fleet struct {
	*cluster
	namespace string
	sites     []*site
	commands  *sender
}

func TestClusterFaultsLoseNothingAndShowNoFalseCause(t *testing.T) {
	f := &fleet{cluster: findCluster(t)}
	f.namespace = f.newNamespace()

	link, err := wiretest.StartProxy(wiretest.ProxyOptions{Target: f.proxy})
	harness.Must(t, err)
	t.Cleanup(func() { link.Close() })

	// Half of the sites bypass the Pulsar proxy, because that changes the error codes of the brokers.
	brokers := f.brokers["broker1"].URL + "," + f.brokers["broker2"].Addr()
	for i := range 2 {
		f.sites = append(f.sites,
			startSite(f.cluster, f.namespace, fmt.Sprint("proxied-", i), "pulsar://"+link.Addr()),
			startSite(f.cluster, f.namespace, fmt.Sprint("direct-", i), brokers))
	}

	f.commands = startPulsarSender(t, f.client, f.namespace+"/commands")
	f.checkRecovery("start")

	f.stallBookies(func() {
		time.Sleep(2 * time.Second) // each route now has a send in doubt
		link.ResetAll()
	})
	if longest := f.checkRecovery("reconnect with frozen bookies"); longest > 10 {
		t.Errorf("a retry was due in %.0f seconds, want at most 10 after a short stall", longest)
	}

	unload := "namespaces/" + f.namespace + "/unload"
	f.admin(http.MethodPut, unload, "")
	f.checkRecovery("unload")

	// Frozen bookies keep the bundles in the middle of their unload, where lookups fail. The request may time out.
	f.stallBookies(func() { _, _, _ = f.brokers["broker1"].Do(http.MethodPut, "/admin/v2/"+unload, "") })
	f.checkRecovery("unload with frozen bookies")

	f.run("kill", f.owner(f.sites[0].prefix+"-sensors"))
	f.checkRecovery("killed broker")

	f.checkMessages()
}

// stallBookies freezes all bookies for stallTime, and calls meanwhile on another goroutine.
func (f *fleet) stallBookies(meanwhile func()) {
	var running sync.WaitGroup
	defer running.Wait()
	defer f.run("thaw")

	f.run("freeze", "bookie1", "bookie2", "bookie3")
	running.Go(meanwhile)
	time.Sleep(stallTime)
}

// checkRecovery waits until every site has caught up and is healthy, and checks what health has said since the last
// call. It returns the longest time until a retry that a site has reported, in seconds.
func (f *fleet) checkRecovery(fault string) (longestRetry float64) {
	began := time.Now()
	for _, s := range f.sites {
		awaitReport(f.t, s.Broker, "forwarding after "+fault, func(r *report) bool {
			isBehind := func(topic api.TopicStatus) bool {
				return topic.State != api.Connected || topic.OldestAge >= time.Since(began).Seconds()
			}
			return r.Uplink.Sent > 0 && !slices.ContainsFunc(r.Uplink.Topics, isBehind)
		})
	}

	f.t.Logf("%s: all routes have caught up after %.1f seconds", fault, time.Since(began).Seconds())

	commands := f.commands.acknowledged.Load()
	for _, s := range f.sites {
		awaitReport(f.t, s.Broker, "a new command and good health after "+fault, func(r *report) bool {
			return r.Uplink.Downlinks[0].Received > commands && r.Uplink.Records.Sent > 0 && len(r.linkProblems()) == 0
		})

		seen := s.takeObservations()
		longestRetry = max(longestRetry, seen.longestRetry)
		for p := range seen.problems {
			if isFalseCause(p) {
				f.t.Errorf("%s: false cause: %s: %s", fault, p.Code, p.Message)
			} else {
				f.t.Logf("%s: %s", fault, p.Message)
			}
		}
	}

	return longestRetry
}

// isFalseCause reports whether a problem blames anything but a temporary failure of the cloud.
func isFalseCause(p problem) bool {
	for _, cause := range []string{
		"no such namespace", "does not exist in the cloud", "does not allow", "credentials", "check that", "advertise",
		"no partitioned metadata", "LOOKUP_RESPONSE", "the link has", "cannot be reached: request timed out",
	} {
		if strings.Contains(p.Message, cause) {
			return true
		}
	}

	return p.Code != "uplink_offline" && p.Code != "uplink_status_failed"
}

// checkMessages stops the senders, and checks that each message has arrived once and in order.
func (f *fleet) checkMessages() {
	f.commands.stop()
	commands := f.commands.acknowledged.Load()
	wantNumbers(f.t, f.client, f.namespace+"/commands", commands)

	var readings int64
	for _, s := range f.sites {
		s.sensor.stop()
		s.meter.stop()
		awaitReport(f.t, s.Broker, "an empty backlog", func(r *report) bool { return r.Uplink.Backlog == 0 })

		wantNumbers(f.t, f.client, s.prefix+"-sensors", s.sensor.acknowledged.Load())
		wantNumbers(f.t, f.client, s.prefix+"-meter", s.meter.acknowledged.Load())
		wantNumbers(f.t, s.Client(), "commands", commands)
		readings += s.sensor.acknowledged.Load() + s.meter.acknowledged.Load()
	}

	f.t.Logf("compared %d readings, and %d commands at each site", readings, commands)
}
