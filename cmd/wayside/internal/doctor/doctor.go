package doctor

import (
	"context"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/exit"
)

// grade is how bad a finding is.
type grade string

const (
	well  grade = "ok"
	note  grade = "note" // worth knowing
	worry grade = "warn" // will do harm some day
	Wrong grade = "BAD"  // does harm
)

// Finding is what doctor sees of one thing.
type Finding struct {
	Grade  grade
	Thing  string
	Text   string
	Advice string // what to do, "" for nothing
}

// DoctorOptions configures a run of the checks.
type DoctorOptions struct {
	// CloudAdmin is the URL of the cloud's admin API. If it is empty, the cloud's policies are
	// reported as not verified.
	CloudAdmin string
	// CloudCredentials authenticate to CloudAdmin. Empty fields default to the uplink's files.
	CloudCredentials adminclient.Proof
}

// doctor holds the state of one run.
type doctor struct {
	config.Settings
	DoctorOptions
	log func(Finding)
}

// RunDoctor checks the installation that cfg describes and calls report for each finding, in
// order. It returns an error only if ctx ends before all checks have run.
func RunDoctor(ctx context.Context, cfg config.Settings, opts DoctorOptions, report func(Finding)) error {
	d := &doctor{Settings: cfg, DoctorOptions: opts, log: report}
	d.say(well, "configuration", "read from "+d.Name(), "")
	for _, check := range []func(context.Context){d.directory, d.store, d.limits, d.clock, d.ports, d.advertised, d.doorway, d.cloud, d.cloudPolicies} {
		if ctx.Err() != nil {
			return exit.Failed(exit.ExitFailed, "stopped", "doctor", "run it again")
		}
		check(ctx)
	}
	return nil
}

func (d *doctor) say(g grade, thing, text, advice string) { d.log(Finding{g, thing, text, advice}) }
