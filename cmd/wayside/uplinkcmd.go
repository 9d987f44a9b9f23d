package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/uplink/api"
)

// uplinkCommand is the group of what controls a running uplink.
func (m *Main) uplinkCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "uplink",
		Short: "Control the uplink of a running broker",
		Args:  oneCommand,
		RunE:  func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(m.uplinkPauseCommand("pause"), m.uplinkPauseCommand("resume"), m.uplinkRateCommand(), m.uplinkRoutesCommand(),
		m.uplinkDrainCommand(), m.parkedCommand())
	return c
}

// adminCommand completes c as a command that calls the admin API of a running broker. It adds the
// --admin flag, and cancels the context of run on SIGINT or SIGTERM.
func (m *Main) adminCommand(c *cobra.Command, run func(ctx context.Context, client *adminclient.Client, args []string) error) *cobra.Command {
	url := c.Flags().String("admin", "http://127.0.0.1:8080", "`URL` of the broker's admin listener")
	c.RunE = func(c *cobra.Command, args []string) error {
		ctx, cancel := m.untilSignal(c.Context())
		defer cancel()
		return run(ctx, adminclient.New(*url, m.credentials), args)
	}
	return c
}

// atMost is for commands that take up to so many things.
func atMost(n int, what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) <= n {
			return nil
		}
		return misused(c, strings.Join(args, " "), c.CommandPath()+" takes one "+what+" at most, ")
	}
}

// exactlyOne is for commands that take one thing.
func exactlyOne(what string) cobra.PositionalArgs {
	return func(c *cobra.Command, args []string) error {
		if len(args) == 1 && args[0] != "" {
			return nil
		}
		if len(args) == 0 {
			return misused(c, "no "+what, "")
		}
		return misused(c, strings.Join(args, " "), c.CommandPath()+" takes one "+what+", ")
	}
}

func (m *Main) uplinkPauseCommand(what string) *cobra.Command {
	c := &cobra.Command{
		Use:   what + " [ROUTE]",
		Short: "Stop sending, on one route or on all",
		Long:  "What is in flight is waited for, the rest is kept and waits, over a restart too, until wayside uplink resume.",
		Args:  atMost(1, "ROUTE"),
	}
	if what == "resume" {
		c.Short, c.Long = "End a pause, of one route or of all", "Without ROUTE every pause ends."
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		name, route := "all routes", ""
		if len(args) == 1 && args[0] != "" {
			route, name = args[0], "route "+args[0]
		}
		if err := client.PostUplink(ctx, what, api.Request{Route: route}, nil); err != nil {
			return err
		}
		fmt.Fprintf(m.Stdout, "%s: %sd\n", name, what)
		return nil
	})
}

func (m *Main) uplinkRateCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "rate BYTES|off",
		Short: "Limit what all routes together send in a second",
		Long: "It holds until the next reload or restart, which put uplink.rate_limit in force again. BYTES are counted before " +
			"compression and may have a unit: 64KiB, 1MB.",
		Example: "  wayside uplink rate 64KiB\n  wayside uplink rate off",
		Args:    exactlyOne("BYTES, or off"),
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		limit, err := int64(0), error(nil)
		if args[0] != "off" {
			if limit, err = units.ParseSize(args[0]); err == nil && limit < 1 {
				err = errors.New("write off for no limit")
			}
			if err != nil {
				return exit.New(exit.Usage, "wrong usage", args[0], err.Error())
			}
		}
		if err := client.PostUplink(ctx, "rate", api.Request{Rate: &limit}, nil); err != nil {
			return err
		}
		text := "no limit"
		if limit > 0 {
			text = "at most " + units.HumanBytes(limit) + "/s"
		}
		fmt.Fprintf(m.Stdout, "all routes: %s, until the next reload or restart\n", text)
		return nil
	})
}

func (m *Main) reloadCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "reload",
		Short: "Read the configuration again, as SIGHUP does",
		Long:  "Every error is told, and then nothing changes. What changed and needs a restart is named.",
		Args:  onlyFlags,
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.ReloadResult
		if err := client.PostUplink(ctx, "reload", api.Request{}, &r); err != nil {
			return err
		}
		fmt.Fprintf(m.Stdout, "%s: reloaded\n", r.From)
		if len(r.Waiting) > 0 {
			fmt.Fprintf(m.Stdout, "changed, but takes effect only after a restart: %s\n", strings.Join(r.Waiting, ", "))
		}
		return nil
	})
}

func (m *Main) clockCommand() *cobra.Command {
	return group("clock", "Manage the clock state of a running broker", m.clockTrustCommand())
}

func (m *Main) clockTrustCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "trust",
		Short: "Say that the clock is right, though the broker knows of a later time",
		Args:  onlyFlags,
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if err := client.PostUplink(ctx, "trust-clock", api.Request{}, nil); err != nil {
			return err
		}
		fmt.Fprintln(m.Stdout, "the clock is believed")
		return nil
	})
}

func (m *Main) uplinkRoutesCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "routes",
		Short: "Show each route with its backlog, rate, limit and pause",
		Args:  onlyFlags,
	}
	c.AddCommand(m.routesDeleteCommand())
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		var r api.Routes
		if err := client.GetUplink(ctx, "routes", &r); err != nil {
			return err
		}
		tty.Table(m.Stdout, "", routeRows(r.Routes))
		for _, former := range r.OrphanedRoutes {
			fmt.Fprintln(m.Stdout, formerText(former))
		}
		if r.RateLimit > 0 {
			fmt.Fprintf(m.Stdout, "all routes together: at most %s/s\n", units.HumanBytes(r.RateLimit))
		}
		for _, line := range tariffTexts(&r.DataCap) {
			fmt.Fprintln(m.Stdout, line)
		}
		return nil
	})
}

func (m *Main) routesDeleteCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "delete ROUTE",
		Short: "Give up what a route that is no longer configured has not sent",
		Long: "A route that is taken out of the configuration keeps its place in each topic, and with it what it has not sent, so that it " +
			"can go on if it comes back. This removes its subscriptions. A route of that name then begins at the earliest message.",
		Args: exactlyOne("ROUTE"),
	}
	return m.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		var r api.OrphanedRoute
		if err := client.PostUplink(ctx, "routes/delete", api.Request{Route: args[0]}, &r); err != nil {
			return err
		}
		fmt.Fprintf(m.Stdout, "route %s: forgotten, with %s (%s) in %s\n", r.Name, units.Count(int(r.Messages), "message"), units.HumanBytes(r.Bytes), units.Count(r.Topics, "topic"))
		return nil
	})
}
