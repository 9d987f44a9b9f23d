package daemon

import (
	"errors"
	"io/fs"
	"log/slog"
	"net"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge/units"
)

// problem is a finding about a key. Unless it is fatal, the broker starts and works.
type problem struct {
	key, message string
	fatal        bool
}

// Check tries the data directory, the listen addresses and the files of cfg with the loaders of the start. It
// changes nothing, and ignores that a running broker holds the directory and the ports. The error is an
// *exit.Error with the position of each problem.
func Check(cfg *config.Loaded) (warnings []string, err error) {
	return describeProblems(cfg, findProblems(cfg))
}

// checkNewProblems is like Check, but accepts the problems that the running configuration has too. A
// certificate that is being replaced must not block the reload of a route.
func checkNewProblems(running, cfg *config.Loaded) error {
	known := findProblems(running)
	_, err := describeProblems(cfg, slices.DeleteFunc(findProblems(cfg), func(p problem) bool { return slices.Contains(known, p) }))
	return err
}

func describeProblems(cfg *config.Loaded, all []problem) (warnings []string, err error) {
	var lines []string
	for _, p := range all {
		if line := cfg.Problem(p.key, "%s", p.message).String(); p.fatal {
			lines = append(lines, line)
		} else {
			warnings = append(warnings, line)
		}
	}
	if len(lines) > 0 {
		err = &exit.Error{Code: exit.Usage, Lines: lines}
	}
	return warnings, err
}

func findProblems(cfg *config.Loaded) (all []problem) {
	// If this user cannot use the data directory, the broker runs as another one, who may have more permissions.
	otherUser := cfg.UsesUserDataDir() || host.BelongsToAnother(cfg.Storage.Path)
	report := func(key string, err error, paths ...string) {
		denied := func(path string) bool { return errors.Is(unix.Access(path, unix.R_OK), fs.ErrPermission) }
		if otherUser && slices.ContainsFunc(paths, denied) {
			all = append(all, problem{key, "not checked, because this user cannot read it; run the check as the broker's user", false})
		} else if err != nil {
			all = append(all, problem{key, err.Error(), true})
		}
	}
	if !otherUser {
		_, err := host.InspectDataDir(cfg.Storage.Path)
		report("storage.path", err)
	} else if !cfg.UsesUserDataDir() {
		all = append(all, problem{"storage.path", "not checked, because this user cannot write there; run the check as the broker's user", false})
	}
	for _, spec := range cfg.Listeners() {
		name, _, _ := net.SplitHostPort(spec.Address) // validated by config.Load
		if l, err := net.Listen("tcp", net.JoinHostPort(name, "0")); err != nil {
			report(spec.Key, errors.New("this machine cannot listen on "+spec.Address+": "+exit.NetCause(err).Error()))
		} else {
			_ = l.Close() // it has no connections
		}
	}
	discard := slog.New(slog.DiscardHandler)
	inbound := creds.NewInbound(&cfg.Config, discard)
	files := inbound.Files
	if cfg.Uplink.URL != "" {
		_, ofUplink := creds.UplinkAuth(&cfg.Config, discard)
		files = slices.Concat(files, ofUplink)
	}
	for _, f := range files {
		_, err := f.Read()
		report(f.KeyOf(err), err, f.Paths...)
	}
	if cfg.MQTTEnabled() && cfg.MQTT.ACLFile != "" {
		_, err := creds.ReadACL(cfg.MQTT.ACLFile)
		report("mqtt.acl_file", err, cfg.MQTT.ACLFile)
	}
	inbound.Files = nil // only the warning about the certificate's dates remains
	for _, text := range inbound.Warnings() {
		all = append(all, problem{"tls.cert_file", text, false})
	}
	return append(all, findMistakes(&cfg.Config)...)
}

// findMistakes returns the values that are valid but can hardly be meant.
func findMistakes(c *config.Config) (all []problem) {
	warn := func(applies bool, key string, message ...string) {
		if applies {
			all = append(all, problem{key: key, message: strings.Join(message, " ")})
		}
	}
	const unspecified = "other machines cannot connect to an unspecified address; give this machine's name, or leave it empty"
	warn(net.ParseIP(config.AdvertisedHost(c.Listen.Advertised)).IsUnspecified(), "listen.advertised", unspecified)
	warn(net.ParseIP(config.AdvertisedHost(c.Kafka.Advertised)).IsUnspecified(), "kafka.advertised", unspecified)
	warn(c.Auth.Enabled && len(c.Auth.Superusers) == 0, "auth.enabled", "without auth.superuser_roles, no client can grant permissions or read the status")
	warn(c.Storage.SegmentSize > c.FileLimit()/4, "storage.segment_size", "the journal keeps several segments, so the files will exceed their limit of", units.FormatSize(c.FileLimit()))
	for _, ns := range c.Namespaces {
		warn(ns.Quota > c.Storage.Quota, "namespaces."+ns.Name+".quota", "never applies, because storage.quota is only", units.FormatSize(c.Storage.Quota))
	}
	return all
}
