package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"wayside/uplink"
)

// grade is how bad a finding is.
type grade string

const (
	well  grade = "ok"
	note  grade = "note" // worth knowing
	worry grade = "warn" // will do harm some day
	wrong grade = "BAD"  // does harm
)

// finding is what doctor sees of one thing.
type finding struct {
	grade  grade
	thing  string
	text   string
	advice string // what to do, "" for nothing
}

// doctorOptions configures a run of the checks.
type doctorOptions struct {
	// CloudAdmin is the URL of the cloud's admin API. If it is empty, the cloud's policies are
	// reported as not verified.
	CloudAdmin string
	// CloudCredentials authenticate to CloudAdmin. Empty fields default to the uplink's files.
	CloudCredentials proof
}

// doctor holds the state of one run.
type doctor struct {
	settings
	doctorOptions
	log func(finding)
}

// runDoctor checks the installation that cfg describes and calls report for each finding, in
// order. It returns an error only if ctx ends before all checks have run.
func runDoctor(ctx context.Context, cfg settings, opts doctorOptions, report func(finding)) error {
	d := &doctor{settings: cfg, doctorOptions: opts, log: report}
	d.say(well, "configuration", "read from "+d.name(), "")
	for _, check := range []func(context.Context){d.directory, d.store, d.limits, d.clock, d.ports, d.advertised, d.doorway, d.cloud, d.cloudPolicies} {
		if ctx.Err() != nil {
			return failed(exitFailed, "stopped", "doctor", "run it again")
		}
		check(ctx)
	}
	return nil
}

func (m *Main) doctorCommand() *cobra.Command {
	f, asJSON, cloudAdmin := &configFlags{}, false, ""
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check what breaks in the field before it breaks",
		Long: "Checks the configuration, the file system and how fast it syncs, space, the stored data, clock, ports, limits and the way to\n" +
			"the cloud, beside a running broker too. Exit status 0: nothing is wrong, 1: something is, 2: the configuration is.",
		Args: onlyFlags,
	}
	f.add(c)
	c.Flags().BoolVar(&asJSON, "json", false, "print the findings as JSON")
	c.Flags().StringVar(&cloudAdmin, "cloud-admin", "", "`URL` of the cloud's admin API, to verify retention, subscriptions and deduplication")
	m.prove(c)
	c.PersistentFlags().Lookup("token-file").Usage = "`FILE` with a token for --cloud-admin; the default is uplink.auth.token_file"
	c.PersistentFlags().Lookup("ca-file").Usage = "`FILE` with the CA certificates for --cloud-admin; the default is uplink.tls.ca_file"
	c.RunE = func(c *cobra.Command, _ []string) error {
		s, err := f.load(c, m.Env)
		if err != nil {
			return err
		}
		ctx, cancel := m.untilSignal(c.Context())
		defer cancel()
		return m.examine(ctx, s, doctorOptions{CloudAdmin: cloudAdmin, CloudCredentials: m.credentials}, asJSON)
	}
	return c
}

// doctorReport is the output of doctor --json.
type doctorReport struct {
	OK       bool            `json:"ok"` // no finding is bad
	Findings []reportFinding `json:"findings"`
}

type reportFinding struct {
	Level   string `json:"level"` // ok, note, warn or bad
	Check   string `json:"check"`
	Message string `json:"message"`
	Advice  string `json:"advice,omitempty"`
}

func (m *Main) examine(ctx context.Context, cfg settings, opts doctorOptions, asJSON bool) error {
	bad, report := 0, doctorReport{}
	err := runDoctor(ctx, cfg, opts, func(f finding) {
		if f.grade == wrong {
			bad++
		}
		if asJSON {
			report.Findings = append(report.Findings, reportFinding{strings.ToLower(string(f.grade)), f.thing, f.text, f.advice})
			return
		}
		fmt.Fprintf(m.Stdout, "%-5s %-16s %s\n", f.grade, f.thing, escape(f.text))
		if f.advice != "" {
			fmt.Fprintf(m.Stdout, "%-5s %-16s -> %s\n", "", "", escape(f.advice))
		}
	})
	if err != nil {
		return err
	}
	if report.OK = bad == 0; asJSON {
		if err := json.NewEncoder(m.Stdout).Encode(report); err != nil {
			return failed(exitFailed, "cannot write", "standard output", reason(err))
		}
	}
	if bad > 0 {
		return failed(exitFailed, "something is wrong", count(bad, "finding"), "see the lines marked BAD")
	}
	return nil
}

func (d *doctor) say(g grade, thing, text, advice string) { d.log(finding{g, thing, text, advice}) }

// limits are the machine's and the process's own.
func (d *doctor) limits(context.Context) {
	const spare = 100 // files of the store, listeners, the uplink's connections
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err == nil {
		if need := uint64(d.Limits.Connections) + spare; files.Cur < need {
			d.say(wrong, "open files", fmt.Sprintf("%d may be open, %d clients and the store want %d", files.Cur, d.Limits.Connections, need),
				"raise LimitNOFILE of the service, or lower limits.connections")
		} else {
			d.say(well, "open files", fmt.Sprintf("%d may be open", files.Cur), "")
		}
	}
	free := memoryAvailable()
	if free == 0 {
		return
	}
	if free < d.Limits.Memory {
		d.say(worry, "memory", fmt.Sprintf("%s is available, limits.memory is %s", roughSize(free), roughSize(d.Limits.Memory)), "lower limits.memory, or stop something else")
		return
	}
	d.say(well, "memory", fmt.Sprintf("%s is available, limits.memory is %s", roughSize(free), roughSize(d.Limits.Memory)), "")
}

// memoryAvailable is what the kernel would give to programs, 0 if it does not tell.
func memoryAvailable() (bytes int64) {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	number, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	bytes, _ = strconv.ParseInt(number, 10, 64)
	return bytes << 10
}

func (d *doctor) clock(context.Context) {
	now := time.Now()
	told := now.UTC().Format(time.RFC3339)
	switch {
	case now.Before(earliestTime()):
		d.say(wrong, "clock", told+" has passed long ago: no certificate of the cloud is valid then, and messages get wrong stamps", "set it, or have a time service set it")
	case !synchronized():
		d.say(note, "clock", told+", kept right by nobody that the kernel knows of", "run a time service where there is a network (systemd-timesyncd, chrony)")
	default:
		d.say(well, "clock", told+", synchronized", "")
	}
}

func (d *doctor) ports(context.Context) {
	for _, p := range d.doors() {
		state, reach := " is free, ", ""
		if l, err := bindOne(p.address, p.key, p.flag); err == nil {
			reach = reachOf(l.Addr())
			_ = l.Close() // nobody has connected that would be told
		} else if at, bad := net.ResolveTCPAddr("tcp", p.address); bad == nil && d.brokerRuns() {
			state, reach = " is in use, as is the data directory: a broker runs; ", reachOf(at)
		} else {
			d.say(wrong, p.key, err.Error(), "")
			continue
		}
		if asked := p.auth(&d.Config, reach); strings.HasPrefix(asked, "off,") {
			d.say(worry, p.key, p.address+state+"open to "+reach+" without authentication", "set auth.enabled, restrict access with a firewall, or listen on 127.0.0.1")
			continue
		}
		d.say(well, p.key, p.address+state+reach, p.remoteHint(&d.Config, reach))
	}
}

// advertised looks where clients are sent.
func (d *doctor) advertised(ctx context.Context) {
	const key, advice = "advertised", "correct listen.advertised, or leave it empty: then clients stay on the address that they dialled"
	if d.Listen.Advertised == "" {
		return
	}
	host := advertisedHost(d.Listen.Advertised)
	found, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		d.say(wrong, key, fmt.Sprintf("clients are sent to %s, which cannot be resolved here: %v", host, rootCause(err)), advice)
		return
	}
	for _, address := range found {
		if l, err := net.Listen("tcp", net.JoinHostPort(address, "0")); err == nil {
			d.say(well, key, "clients are sent to "+host+", which is here: "+reachOf(l.Addr()), "")
			_ = l.Close() // nobody has connected that would be told
			return
		}
	}
	d.say(worry, key, "clients are sent to "+host+", which is not this machine: that is right only if it forwards to here", advice)
}

// brokerRuns reports whether a broker has the data directory open.
func (d *doctor) brokerRuns() bool {
	dir, err := inspectDataDir(d.Storage.Path)
	return err == nil && dir.exists && dir.inUse()
}

// cloud tries the way that the uplink will go, step by step.
func (d *doctor) cloud(ctx context.Context) {
	if d.Uplink.URL == "" {
		d.say(well, "uplink", "off", "")
		return
	}
	hosts, err := uplink.Hosts(d.Uplink.URL)
	if err != nil {
		d.say(wrong, "uplink", err.Error(), "")
		return
	}
	auth, reached := d.credentials(), false
	unreachable := wrong
	if len(hosts) > 1 {
		unreachable = worry // the uplink needs only one of them
	}
	for _, host := range hosts {
		reached = d.host(ctx, host, unreachable) || reached
	}
	if reached {
		d.connect(ctx, auth)
	} else if len(hosts) > 1 {
		d.say(wrong, "uplink", "no host of uplink.url answers", "check names, ports, firewall and link")
	}
}

// host resolves and dials one host:port of the cloud, and reports a failure with the given grade.
func (d *doctor) host(ctx context.Context, host string, failure grade) bool {
	name, _, _ := net.SplitHostPort(host) // uplink.Hosts has validated it
	began := time.Now()
	addresses, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		d.say(failure, "name", fmt.Sprintf("%s cannot be resolved: %v", name, rootCause(err)), "check the name in uplink.url, the link and /etc/resolv.conf")
		return false
	}
	d.say(well, "name", fmt.Sprintf("%s is %s, found in %v", name, strings.Join(addresses, ", "), time.Since(began).Round(time.Millisecond)), "")
	began = time.Now()
	if err := reach(ctx, host); err != nil {
		d.say(failure, "uplink", fmt.Sprintf("%s does not answer: %v", host, rootCause(err)), "check port, firewall and link")
		return false
	}
	d.say(well, "uplink", fmt.Sprintf("%s answers in %v", host, time.Since(began).Round(time.Millisecond)), "")
	return true
}
