package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/trace"
	"wayside/cmd/wayside/internal/trace/proxy"
	"wayside/edge/frontend/tap"
)

// traceFlags holds the flags of all trace commands.
type traceFlags struct {
	trace.Options
	write           string
	strict, payload bool
}

func (a *App) traceCommand() *cobra.Command {
	f := new(traceFlags)
	c := &cobra.Command{
		Use:   "trace",
		Short: "Show the decoded protocol traffic of a running broker",
		Long: "Prints each frame of the Pulsar and MQTT clients, with the permits and unacknowledged messages of Pulsar consumers, and reports " +
			"protocol violations and likely mistakes. Credentials are never shown. It requires a superuser, and runs until interrupted.",
		Example: "  wayside trace --topic temperature\n  wayside trace --client 192.0.2.7 --write pump.trace",
		Args:    unknownCommand,
	}
	flags := c.PersistentFlags()
	flags.StringVar(&f.Client, "client", "", "show only the connections from `ADDRESS`, a host or HOST:PORT")
	flags.StringVar(&f.Topic, "topic", "", "show only the frames of `TOPIC`, a Pulsar topic or an MQTT topic name")
	flags.StringSliceVar(&f.Commands, "command", nil, "show only these `COMMANDS`, such as SEND,ACK")
	flags.StringVar(&f.Format, "format", "text", "output `FORMAT`: text, json or mermaid")
	flags.StringVar(&f.write, "write", "", "also save the trace in the new `FILE`, for trace read")
	flags.IntVarP(&f.Count, "count", "n", 0, "stop after `COUNT` frames")
	flags.BoolVar(&f.strict, "strict", false, "exit with status 1 if there is a violation")
	f.addPayload(c)
	c.AddCommand(a.traceProxyCommand(f), a.traceReadCommand(f))
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		return a.runTrace(ctx, c, f, client.URL, func(s *trace.Session) error {
			query := url.Values{"client": {f.Client}, "payload": {strconv.FormatBool(f.payload)}}
			stream, err := client.Stream(ctx, tap.Path+"?"+query.Encode())
			if err != nil {
				return err
			}
			defer stream.Close()
			fmt.Fprintf(a.Stderr, "tracing %s; press Ctrl-C to stop\n", client.URL)
			if err = s.Read(stream); err == nil || errors.Is(err, io.ErrUnexpectedEOF) {
				return exit.New(exit.Unreachable, "connection lost", client.URL, "the broker has ended the trace; check that it is running")
			}
			return err
		})
	})
}

func (f *traceFlags) addPayload(c *cobra.Command) {
	c.Flags().BoolVar(&f.payload, "payload", false, "include keys, property values and the start of payloads")
}

func (a *App) traceReadCommand(f *traceFlags) *cobra.Command {
	return &cobra.Command{
		Use:     "read FILE",
		Short:   "Analyze a trace that was saved with --write",
		Example: "  wayside trace read pump.trace --format mermaid",
		Args:    exactlyOne("FILE"),
		RunE: func(c *cobra.Command, args []string) error {
			file, err := os.Open(args[0])
			if err != nil {
				return exit.New(exit.Usage, "cannot read the trace", args[0], exit.OSReason(err))
			}
			defer file.Close()
			ctx, cancel := a.signalContext(c.Context())
			defer cancel()
			defer context.AfterFunc(ctx, func() { file.Close() })()
			return a.runTrace(ctx, c, f, args[0], func(s *trace.Session) error { return s.Read(file) })
		},
	}
}

func (a *App) traceProxyCommand(f *traceFlags) *cobra.Command {
	c := &cobra.Command{
		Use:   "proxy --to URL",
		Short: "Trace the clients of any Pulsar broker, and inject faults",
		Long: "Clients connect to the proxy without TLS. A fault is COMMAND[#N|%PERCENT]:ACTION, and applies to every such frame, to the Nth, or to a share. " +
			"The actions are delay=DURATION, drop, close, twice, corrupt and error=CODE.",
		Example: "  wayside trace proxy --to pulsar://localhost:6650 --fault 'SEND_RECEIPT#3:drop'",
		Args:    noArgs,
	}
	var o proxy.Options
	c.Flags().StringVar(&o.To, "to", "", "service `URL` of the broker: pulsar://HOST:PORT or pulsar+ssl://HOST:PORT")
	c.Flags().Uint64Var(&o.Seed, "seed", 0, "`SEED` of the faults with a percentage, to repeat a run (default random)")
	listen := c.Flags().String("listen", "127.0.0.1:6660", "`ADDRESS` that clients connect to")
	specs := c.Flags().StringArray("fault", nil, "inject the fault `SPEC`; may be repeated")
	f.addPayload(c)
	c.RunE = func(c *cobra.Command, _ []string) (err error) {
		for _, spec := range *specs {
			fault, err := proxy.ParseFault(spec)
			if err != nil {
				return usageError(c, "--fault "+spec, err.Error()+"; ")
			}
			o.Faults = append(o.Faults, fault)
		}
		if !c.Flags().Changed("seed") {
			o.Seed = uint64(rand.Uint32())
		}
		if o.TLS, err = a.credentials.TLSConfig(); err != nil {
			return err
		}
		ctx, cancel := a.signalContext(c.Context())
		defer cancel()
		return a.runTrace(ctx, c, f, o.To, func(s *trace.Session) error {
			o.Payload, o.Record, o.Warn = f.payload, s.Add, func(err error) { fmt.Fprintln(a.Stderr, "wayside:", err) }
			p, err := proxy.New(o)
			if err != nil {
				return usageError(c, strings.TrimSpace("--to "+o.To), err.Error()+"; ")
			}
			if err := p.Check(ctx); err != nil {
				return exit.New(exit.Unreachable, "broker not reachable", o.To, fmt.Sprintf("%v; check --to and --ca-file", exit.NetCause(err)))
			}
			l, err := net.Listen("tcp", *listen)
			if err != nil {
				return exit.New(exit.Failure, "cannot listen", *listen, fmt.Sprintf("%v; choose another address with --listen", exit.NetCause(err)))
			}
			fmt.Fprintf(a.Stderr, "connect clients to pulsar://%s (seed %d); press Ctrl-C to stop\n", l.Addr(), o.Seed)
			return p.Serve(ctx, l)
		})
	}
	return c
}

func (f *traceFlags) check(c *cobra.Command) error {
	if err := oneOf("--format", f.Format, trace.Formats()...); err != nil {
		return err
	}
	if f.Count < 0 {
		return usageError(c, "--count", "must not be negative; ")
	}
	if host, _, err := net.SplitHostPort(f.Client); f.Client != "" && net.ParseIP(f.Client) == nil && (err != nil || net.ParseIP(host) == nil) {
		return usageError(c, "--client "+f.Client, "expected an IP address, with or without a port; ")
	}
	for i, name := range f.Commands {
		if f.Commands[i] = strings.ToUpper(name); !slices.Contains(trace.Commands(), f.Commands[i]) {
			return exit.New(exit.Usage, "invalid usage", "--command "+name, didYouMean(f.Commands[i], trace.Commands(), "expected a Pulsar command or an MQTT packet"))
		}
	}
	return nil
}

// runTrace prints the records that feed adds to a session, and then the totals.
func (a *App) runTrace(ctx context.Context, c *cobra.Command, f *traceFlags, source string, feed func(*trace.Session) error) error {
	if err := f.check(c); err != nil {
		return err
	}
	var file *os.File
	if f.write != "" {
		var err error
		if file, err = os.OpenFile(f.write, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err != nil {
			return exit.New(exit.Usage, "cannot create the file", f.write, exit.OSReason(err)+"; choose another name for --write")
		}
		defer file.Close()
		f.Save = file
	}
	session := trace.NewSession(a.Stdout, f.Options)
	err := feed(session)
	if errors.Is(err, trace.ErrDone) || ctx.Err() != nil {
		err = nil
	}
	if err != nil && !session.Started() {
		if file != nil {
			_ = os.Remove(f.write) // it is empty
		}
		return traceError(source, err)
	}
	totals, closeErr := session.Close()
	fmt.Fprintln(a.Stderr, totals)
	if err = cmp.Or(err, closeErr); err == nil && f.strict && totals.Violations > 0 {
		return exit.New(exit.Failure, "protocol violated", source, "see the findings in the trace")
	}
	return traceError(source, err)
}

func traceError(source string, err error) error {
	if _, ok := errors.AsType[*exit.Error](err); ok || err == nil {
		return err
	}
	return exit.New(exit.Failure, "trace failed", source, err.Error())
}
