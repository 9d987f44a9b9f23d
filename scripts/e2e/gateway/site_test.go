package gateway

import (
	"cmp"
	"context"
	"crypto/sha1"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"
	"golang.org/x/sync/singleflight"

	"wayside/scripts/e2e/harness"
	"wayside/wire/wiretest"
)

const (
	password = "correct horse"
	operator = "operator" // the superuser
	nobody   = "nobody"   // a user without any permission
	maxSteps = 18         // each step has the users noisy-N and leaver-N
	guests   = 200        // the users guest-N have slow password hashes, and each logs in once

	administrator = "admin" // an administrator by its line in the password file
	anonymous     = "local" // the role of clients on loopback that have no credentials
	plug          = "plug"  // a user that is restricted to the commands for it
)

// listenerNames holds the keys of the listen section that are addresses.
func listenerNames() []string {
	return []string{
		"pulsar", "pulsar_tls", "mqtt", "mqtt_tls", "mqtt_ws", "mqtt_wss", "kafka", "kafka_tls", "admin",
		"admin_tls", "http", "http_tls",
	}
}

// settings is the part of the configuration that a seed selects.
type settings struct {
	quotaMiB     int
	fileLimitMiB int // 0 is the default
	diskMiB      int // 0 is the test machine's disk
	whenFull     string
	overflows    bool // a step overflows the store, so that drop-oldest costs the bystanders messages
	acl          bool // an ACL file replaces the permissions for MQTT clients
	defaults     bool // auth.default_permissions replaces the bystanders' grants, unless acl is set
	// the configuration has mqttParts and status records; the fixed scenarios, which measure memory, do not
	filters  bool
	options  map[string]int // the first variant of each of optionParts
	confined bool           // the broker runs in a memory cgroup
	sdCard   bool           // see harness.Config
}

// isSmall reports whether the store has less than 256 MiB of room. Such a store must be safe and recover, but may be
// slow.
func (cfg settings) isSmall() bool {
	const enoughMiB, defaultLimitFactor = 256, 6
	fileLimitMiB := cmp.Or(cfg.fileLimitMiB, defaultLimitFactor*cfg.quotaMiB)
	return fileLimitMiB < enoughMiB || (cfg.diskMiB > 0 && cfg.diskMiB < enoughMiB)
}

// defaultQuotaMiB is the default storage.quota.
const defaultQuotaMiB = 1024

// hasCommitDelay is true for half of the seeds. Any eight consecutive ones have each kind of store both ways.
func hasCommitDelay(seed uint64) bool { return (seed+seed/4)%2 == 1 }

// drawSettings chooses the settings. The seed's number fixes the kind of store, so that any four consecutive seeds have
// two of the default size, a small one that holds or refuses producers, and a small one that drops messages.
func drawSettings(rng *rand.Rand, seed uint64) settings {
	cfg := settings{
		quotaMiB: defaultQuotaMiB,
		whenFull: "drop-oldest",
		acl:      pick(rng, true, false),
		defaults: pick(rng, true, false),
		filters:  true,
		confined: true,
		sdCard:   hasCommitDelay(seed),
	}

	switch seed % 4 {
	case 0:
		cfg.whenFull = pick(rng, "hold", "drop-oldest")
		return cfg
	case 1:
		cfg.whenFull = pick(rng, "hold", "hold", "hold", "fail")
	case 2:
		return cfg
	case 3:
		cfg.overflows = true
	}

	switch rng.IntN(4) {
	case 0:
		cfg.diskMiB = pick(rng, 80, 112)
	case 1:
		cfg.quotaMiB = 40
		cfg.fileLimitMiB = 56
	default:
		cfg.quotaMiB = pick(rng, 16, 24, 48)
	}

	return cfg
}

// A site is the broker under test with its files and its cloud. Its methods are safe for concurrent use.
type site struct {
	settings
	t      *testing.T
	began  time.Time
	dir    string // holds the configuration files
	data   string
	listen map[string]string // addresses by the keys of listenerNames
	cloud  *cloud

	certificate string    // the file with the TLS certificate and its key
	streams     []*stream // of the bystanders
	discarded   int       // messages in the backlogs that deleteRemovedRoutes has deleted

	sent     atomic.Int64 // bytes that clients have sent
	requests atomic.Int64 // requests that clients have sent

	abandoners atomic.Int32 // steps that have begun to leave stored objects behind
	restartDue atomic.Bool  // the configuration file has an edit that a reload refuses
	restores   atomic.Int32 // backups that have replaced the data directory
	restoredAt atomic.Int64 // the Unix milliseconds of the restore, or 0; a seed has at most one
	starts     atomic.Int32 // broker processes
	stops      atomic.Int32 // restarts with SIGTERM
	diskTaken  atomic.Bool  // another program has filled the disk
	padding    atomic.Int64 // bytes that the bulky streams add to each message
	profiled   sync.Map     // the causes for which saveProfiles has been called

	statusRequests singleflight.Group
	counters       counters
	floods         floods

	filesMu sync.Mutex     // guards grants and chosen, and the files that are written from them
	chosen  map[string]int // the variant of each part of the configuration
	grants  map[string][]grant
	hash    []byte // the guests' password hash

	// processMu is held for writing during a restart. It guards the fields below.
	processMu sync.RWMutex
	broker    *harness.Broker
	started   time.Time
	peaksMiB  []func() float64 // one for each process
	totalMiB  float64          // the peak resident memory of earlier processes
	written   float64          // bytes that earlier processes have written
}

// A grant permits producing and consuming in a namespace or topic. With an ACL file, it gives MQTT clients access to
// the topic filter instead. The resource or the filter can be empty.
type grant struct{ resource, filter string }

func startSite(t *testing.T, cfg settings, c *cloud) *site {
	s := &site{
		settings: cfg,
		t:        t,
		began:    time.Now(),
		dir:      t.TempDir(),
		data:     t.TempDir(),
		cloud:    c,
		listen:   map[string]string{},
	}
	s.logf("settings: %+v", cfg)
	if cfg.diskMiB > 0 {
		harness.Must(t, syscall.Mount("tmpfs", s.data, "tmpfs", 0, fmt.Sprintf("size=%dm", cfg.diskMiB)))
		t.Cleanup(func() { harness.Must(t, syscall.Unmount(s.data, syscall.MNT_DETACH)) })
	}

	var err error
	s.hash, err = bcrypt.GenerateFromPassword([]byte(password), 9)
	harness.Must(t, err)

	for _, name := range listenerNames() {
		s.listen[name] = harness.FreeAddr()
	}

	s.certificate = harness.CertificateFile(t)
	s.grants = initialGrants()
	s.chosen = map[string]int{}
	maps.Copy(s.chosen, cfg.options)
	s.streams = newStreams(s)
	s.replaceFile("reading.avsc", readingSchema)
	s.writePasswords()
	s.writeACL()
	s.writeConfig()
	t.Cleanup(s.logBrokerOnFailure)

	command := []string{harness.Env(t, "WAYSIDE_BINARY")}
	if cfg.confined {
		command = s.confine(command...)
	}

	s.start(harness.Config{
		Command: command, Args: []string{"-c", s.file("wayside.yaml")}, SDCard: cfg.sdCard,
		Dir: filepath.Join(s.data, "store"), Addr: s.listen["pulsar"], AdminAddr: s.listen["admin"],
	})
	s.provision()

	return s
}

func initialGrants() map[string][]grant {
	const mqtt = "persistent/public/default/mqtt"
	grants := map[string][]grant{
		operator:      nil,
		nobody:        nil,
		administrator: nil,
		plug:          nil,
		anonymous:     {{mqtt, "local/#"}},
		"pulsar": {
			{"persistent/site/local/pulsar", ""},
			{"persistent/site/up/pulsar", ""},
			{"persistent/site/local/commands", ""},
			{"persistent/site/local/history", ""},
		},
		"mqtt": {
			{mqtt, "site/#"},
			{"", meterName},
			{"persistent/site/up/mqtt", "tele/#"},
			{"persistent/site/local/devices", "plant/#"},
		},
		"kafka":     {{"persistent/site/local/kafka", ""}},
		"http":      {{"persistent/site/local/http", ""}},
		"websocket": {{"persistent/site/local/readings", ""}},
		"installer": {{"namespaces/site/local", ""}},
	}
	for i := range maxSteps {
		grants[fmt.Sprint("leaver-", i)] = []grant{{mqtt, "site/#"}}
		grants[fmt.Sprint("noisy-", i)] = []grant{
			{mqtt, "data/#"}, {"namespaces/noise/local", "archive/#"}, {"", "raw/#"},
			{"namespaces/noise/up", "bulk/#"}, {"namespaces/noise/capped", "camera/#"},
		}
	}

	return grants
}

func (s *site) file(name string) string { return filepath.Join(s.dir, name) }

// replaceFile replaces a configuration file atomically.
func (s *site) replaceFile(name, text string) {
	s.check(os.WriteFile(s.file("new"), []byte(text), 0o600))
	s.check(os.Rename(s.file("new"), s.file(name)))
}

// writePasswords writes the first password file. Only wayside users changes it later.
func (s *site) writePasswords() {
	access := map[string]string{administrator: `:{"admin":true}`, plug: `:{"mqtt":["cmnd/plug/#"]}`}
	if s.defaults {
		access[nobody] = `:{"topics":["nowhere"]}`
	}

	var passwd strings.Builder
	sum := sha1.Sum([]byte(password))
	for user := range s.grants {
		if user != anonymous {
			fmt.Fprintf(&passwd, "%s:{SHA}%s%s\n", user, base64.StdEncoding.EncodeToString(sum[:]), access[user])
		}
	}

	for i := range guests {
		fmt.Fprintf(&passwd, "guest-%d:%s\n", i, s.hash)
	}

	s.replaceFile("passwd", passwd.String())
}

// writeACL writes the ACL file from s.grants.
func (s *site) writeACL() {
	var acl strings.Builder
	acl.WriteString("topic readwrite local/#\n") // for anonymous clients

	for user, grants := range s.grants {
		fmt.Fprintf(&acl, "user %s\n", user)

		for _, g := range grants {
			if g.filter != "" {
				fmt.Fprintf(&acl, "topic readwrite %s\n", g.filter)
			}
		}
	}

	s.replaceFile("acl", acl.String())
}

// provision creates the topics, the permissions, and the subscriptions that have no consumer until drain is called.
func (s *site) provision() {
	for _, topic := range []string{
		"site/local/pulsar", "site/up/pulsar", "site/local/kafka", "site/local/http", "site/local/readings",
		"site/local/devices", "site/local/history", "noise/local/data", "noise/local/idle",
	} {
		harness.Must(s.t, s.admin(http.MethodPut, "persistent/"+topic, "", nil))
	}

	for _, topic := range unreadTopics() {
		harness.Must(s.t, s.admin(http.MethodPut, "persistent/"+topic+"/subscription/absent", "", nil))
	}

	for user, grants := range s.grants {
		for _, g := range grants {
			if g.resource != "" &&
				(!s.defaults || s.acl || strings.HasPrefix(user, "noisy-") || strings.HasPrefix(user, "leaver-")) {
				harness.Must(s.t,
					s.admin(http.MethodPost, g.resource+"/permissions/"+user, `["produce","consume"]`, nil))
			}
		}
	}
}

func unreadTopics() []string { return []string{"noise/local/archive", "noise/capped/frames"} }

// revoke removes a user's password and permissions, and reloads the broker.
func (s *site) revoke(user string) error {
	s.filesMu.Lock()
	grants := s.grants[user]
	delete(s.grants, user)
	s.writeACL()
	s.filesMu.Unlock()
	s.wayside("users", "remove", user)
	if err := s.reload(); err != nil {
		return err
	}

	for _, g := range grants {
		if err := s.admin(http.MethodDelete, g.resource+"/permissions/"+user, "", nil); err != nil {
			return err
		}
	}

	return nil
}

// wayside runs a command with the site's configuration, and returns its standard output.
func (s *site) wayside(args ...string) []byte {
	var stderr strings.Builder
	command := exec.Command(harness.Env(s.t, "WAYSIDE_BINARY"), append(args, "-c", s.file("wayside.yaml"))...)
	command.Stderr = &stderr
	output, err := command.Output()
	if err != nil {
		s.failf("wayside %s: %v: %s%s", strings.Join(args, " "), err, output, &stderr)
	}

	return output
}

const reloadPath = "wayside/uplink/reload"

// reload reloads the configuration. It accepts the refusal of a file that another step is about to apply by a restart.
func (s *site) reload() error {
	restartDue := s.restartDue.Load()
	err := s.admin(http.MethodPost, reloadPath, "", nil)
	if (restartDue || s.restartDue.Load()) && strings.Contains(fmt.Sprint(err), "restart the broker instead") {
		return nil
	}

	return err
}

// start starts a broker process. The caller holds processMu, or is the only goroutine.
func (s *site) start(c harness.Config) {
	s.starts.Add(1)
	began := time.Now()
	s.broker = harness.StartBrokerWith(s.t, c)
	s.started = time.Now()
	s.peaksMiB = append(s.peaksMiB, s.broker.WatchMemory())
	if took := time.Since(began); took > patience {
		s.failf("the broker took %v to start", took.Round(time.Second))
	}
}

// restart ends the broker with a signal, and starts it again.
func (s *site) restart(signal syscall.Signal) { s.restartWith(signal, func(string) {}) }

// restartWith is like restart, and calls between with the data directory while no broker runs.
func (s *site) restartWith(signal syscall.Signal, between func(dir string)) {
	s.processMu.Lock()
	defer s.processMu.Unlock()

	s.cloud.interrupted.Store(true)
	s.written += s.processWritten()
	s.totalMiB = max(s.totalMiB, s.broker.PeakTotalMiB())
	s.sampleCounters()
	if signal == syscall.SIGKILL {
		s.broker.Kill()
	} else {
		s.stops.Add(1)
		s.broker.Stop()
	}

	s.counters.noteRestart()
	between(s.broker.Config.Dir)
	s.start(s.broker.Config)
	s.logf("the broker has restarted")
}

// admin sends a request to a path below /admin/v2 as the superuser, and decodes the response into result unless that
// is nil.
func (s *site) admin(method, path, body string, result any) error {
	status, response, err := s.request(s.t.Context(), "127.0.0.1", operator, method,
		"http://"+s.listen["admin"]+"/admin/v2/"+path, body)
	switch {
	case err != nil:
		return err
	case status/100 != 2:
		return fmt.Errorf("%s %s: status %d: %s", method, path, status, response)
	case result != nil:
		return json.Unmarshal(response, result)
	}

	return nil
}

// request sends an HTTP request from host on a new connection.
func (s *site) request(
	ctx context.Context, host, user, method, url, body string,
) (status int, response []byte, err error) {
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}

	req.SetBasicAuth(user, password)
	req.Header.Set("Content-Type", "application/json")
	timeout := patience
	if user == operator && (s.isSmall() || s.floods.quietFor() == 0) { // unlike a stream, the operator does not retry
		timeout = floodPatience
	}

	r, err := roundTrip(dialer(host).DialContext, req, timeout)

	return r.status, r.body, err
}

// A reply is a complete HTTP response.
type reply struct {
	status  int
	body    []byte
	cookies []*http.Cookie
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// roundTrip sends a request on a new connection.
func roundTrip(dial dialFunc, req *http.Request, timeout time.Duration) (reply, error) {
	client := http.Client{Timeout: timeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return reply{}, err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)

	return reply{resp.StatusCode, body, resp.Cookies()}, err
}

func (s *site) logf(format string, args ...any) {
	s.t.Helper()
	s.t.Logf("%5.1fs %s", time.Since(s.began).Seconds(), fmt.Sprintf(format, args...))
}

func (s *site) failf(format string, args ...any) {
	s.t.Helper()
	s.logf("VIOLATION: "+format, args...)
	s.t.Fail()
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.failf("%v", err)
	}
}

// logBrokerOnFailure prints part of the output of the last broker process: the first warning or error of each kind, and
// all lines that are not log records, such as a panic.
func (s *site) logBrokerOnFailure() {
	if !s.t.Failed() || s.broker == nil {
		return
	}

	var seen, lines []string
	for line := range strings.Lines(s.broker.Log()) {
		var entry struct{ Level, Msg, Code string }
		if json.Unmarshal([]byte(line), &entry) == nil &&
			(entry.Level == "INFO" || slices.Contains(seen, entry.Msg+entry.Code)) {
			continue
		}

		seen = append(seen, entry.Msg+entry.Code)
		lines = append(lines, fmt.Sprintf("%.500s", strings.TrimSpace(line)))
	}

	s.t.Logf("the broker logged:\n%s", strings.Join(lines[:min(len(lines), 40)], "\n"))
}

// A cloud is a namespace of a Pulsar or of a second Wayside, and the link to it.
type cloud struct {
	harness.Endpoint
	namespace string
	link      *wiretest.Proxy
	outages   atomic.Int32 // steps that are holding the link down

	// interrupted is set by the first outage, restart or large routed message. After that, a slow link may
	// deliver nothing for longer than the uplink's timeouts.
	interrupted atomic.Bool
}

// clouds starts a cloud for each seed.
type clouds struct {
	pulsar    *harness.Pulsar // It is nil if the cloud is a second Wayside.
	listeners chan harness.Listener
}

func newClouds(t *testing.T) clouds {
	if os.Getenv("WAYSIDE_PULSAR") == "" {
		return clouds{}
	}

	c := clouds{pulsar: harness.FindPulsar(t)}
	c.listeners = make(chan harness.Listener, len(c.pulsar.Listeners))
	for _, l := range c.pulsar.Listeners {
		c.listeners <- l
	}

	return c
}

func (cs clouds) start(t *testing.T) *cloud {
	c := &cloud{namespace: "public/" + strings.ReplaceAll(filepath.Base(t.Name()), "=", "-")}
	if cs.pulsar == nil {
		b := harness.StartBroker(t, t.TempDir(), harness.Set("limits.memory=512MiB")...)
		c.Endpoint = b.Endpoint
		c.link = b.Proxy()
	} else {
		l := <-cs.listeners
		t.Cleanup(func() { cs.listeners <- l })
		c.Endpoint = cs.pulsar.Endpoint
		c.link = l.Proxy(t, wiretest.ProxyOptions{})
	}

	path := "/admin/v2/namespaces/" + c.namespace
	c.Request(t, http.MethodPut, path, "")
	c.Request(t, http.MethodPost, path+"/deduplication", "true")
	c.Request(t, http.MethodPost, path+"/retention", `{"retentionTimeInMinutes": 60, "retentionSizeInMB": -1}`)

	return c
}
