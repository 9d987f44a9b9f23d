package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/doctor"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
)

func (a *App) doctorCommand() *cobra.Command {
	f, asJSON, cloudAdmin := &configFlags{}, false, ""
	c := &cobra.Command{
		Use:     "doctor",
		Short:   "Diagnose the installation and the connection to the cloud",
		Long:    "Checks the configuration, the file system and its fsync latency, free space, stored data, the clock, ports, resource limits, credentials, the MQTT ACL and the cloud connection. It is safe to run while a broker is running.\n\nExit status: 0 no check failed, 1 a check failed, 2 invalid configuration.",
		Example: "  wayside doctor -c /etc/wayside/wayside.yaml",
		Args:    noArgs,
	}
	f.add(c)
	c.Flags().BoolVar(&asJSON, "json", false, "print the findings as JSON")
	c.Flags().StringVar(&cloudAdmin, "cloud-admin", "", "`URL` of the cloud's admin API, to verify retention, subscriptions and deduplication")
	// These two have no variables: WAYSIDE_TOKEN_FILE is for the broker and must not be sent to the cloud.
	c.Flags().StringVar(&a.credentials.TokenFile, "token-file", "", "`FILE` with a token for --cloud-admin; the default is uplink.auth.token_file")
	c.Flags().StringVar(&a.credentials.CAFile, "ca-file", "", "`FILE` with the CA certificates for --cloud-admin; the default is uplink.tls.ca_file")
	c.RunE = func(c *cobra.Command, _ []string) error {
		cfg, err := f.load(c, a)
		if err != nil {
			a.warn(cfg.Warnings)
			return err
		}
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		return a.doctor(ctx, cfg, doctor.Options{CloudAdmin: cloudAdmin, CloudCredentials: a.credentials}, asJSON)
	}
	return c
}

// doctorReport is the output of doctor --json.
type doctorReport struct {
	OK       bool            `json:"ok"` // no check failed
	Findings []reportFinding `json:"findings"`
}

type reportFinding struct {
	Level   string `json:"level"` // ok, note, warn or bad
	Check   string `json:"check"`
	Message string `json:"message"`
	Advice  string `json:"advice,omitempty"`
}

func (a *App) doctor(ctx context.Context, cfg config.Loaded, opts doctor.Options, asJSON bool) error {
	failed, report := 0, doctorReport{}
	err := doctor.Run(ctx, cfg, opts, func(f doctor.Finding) {
		if f.Severity == doctor.Fail {
			failed++
		}
		if asJSON {
			report.Findings = append(report.Findings, reportFinding{strings.ToLower(string(f.Severity)), f.Check, f.Message, f.Advice})
			return
		}
		fmt.Fprintf(a.Stdout, "%-5s %-16s %s\n", f.Severity, f.Check, tty.Escape(f.Message))
		if f.Advice != "" {
			fmt.Fprintf(a.Stdout, "%-5s %-16s -> %s\n", "", "", tty.Escape(f.Advice))
		}
	})
	if err != nil {
		return err
	}
	if report.OK = failed == 0; asJSON {
		if err := json.NewEncoder(a.Stdout).Encode(report); err != nil {
			return exit.New(exit.Failure, "cannot write", "standard output", exit.OSReason(err))
		}
	}
	if failed > 0 {
		return exit.New(exit.Failure, "checks failed", units.Count(failed, "finding"), "see the lines marked BAD")
	}
	return nil
}
