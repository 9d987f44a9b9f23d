package messages

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/async"
	"wayside/uplink"
)

const (
	fleetQueueSize = 200             // messages per partition
	watchInterval  = 2 * time.Second // between two updates of fleet --watch
	// cloudCheckInterval is how often fleet --watch checks that the cloud answers, and looks for new partitions.
	cloudCheckInterval = 10 * time.Second
)

type fleetFlags struct {
	clientFlags
	asJSON *bool
	watch  bool
}

// FleetCommand returns wayside fleet.
func FleetCommand(env *command.Env) *cobra.Command {
	f := &fleetFlags{}
	c := &cobra.Command{
		Use:   "fleet TOPIC",
		Short: "Show the health of all devices, from their status records",
		Long: "TOPIC is the cloud topic of uplink.status.to. fleet prints the latest record of each device, the worst first, " +
			"and exits with status 1 if a device is unhealthy or there is none. It creates no topic and no subscription.\n\n" +
			"A device is silent after three intervals without a record. Unless the cloud adds timestamps, the age of a stored " +
			"record depends on the device's clock. With --watch, new records are timed by their arrival.",
		Example: "  wayside fleet --url pulsar+ssl://pulsar.example.com:6651 --token-file ops.token acme/plant/wayside.status",
		Args:    command.Exactly("TOPIC"),
	}
	f.add(env, c)
	f.asJSON = command.JSONFlag(c)
	c.Flags().BoolVar(&f.watch, "watch", false, "keep reading, and print the table again when it changes")
	c.RunE = func(c *cobra.Command, args []string) error {
		topic, err := command.ParseTopic(args[0])
		if err != nil {
			return err
		}
		ctx, cancel := env.SignalContext(c.Context())
		defer cancel()
		return f.run(ctx, env, topic)
	}
	return c
}

const noRecordsAdvice = "a device sends its first record about ten seconds after its start; if none arrives, " +
	"check its uplink.status.to and wayside status, and that the topic's namespace has a retention policy"

func (f *fleetFlags) run(ctx context.Context, env *command.Env, topic edge.TopicName) error {
	client, err := f.connect(ctx, env)
	if err != nil {
		return err
	}
	defer closeWithTimeout(client.Close) // It closes the readers too.
	// A reader would create the topic. It reports every other refusal.
	if missing, _ := uplink.TopicMissing(ctx, f.url, env.Credentials.PulsarAuth(), topic.String()); missing {
		return exit.New(exit.Failure, "topic not found", topic.String(), noRecordsAdvice)
	}
	r := &fleetReader{client: client, topic: topic.String(), follow: f.watch, opened: map[string]bool{}, fleet: newFleet(time.Now())}
	ctx, cancel := context.WithCancel(ctx)
	defer r.following.Wait()
	defer cancel()
	switch err := r.readNewPartitions(ctx); {
	case ctx.Err() != nil && !f.watch:
		return exit.New(exit.Failure, "interrupted", topic.String(), "not all records were read")
	case ctx.Err() == nil && err != nil:
		return exit.New(exit.Failure, "cannot read", topic.String(), cloudAdvice(err, topic))
	case f.watch:
		return f.printChanges(ctx, env, r)
	}
	report := r.fleet.report(time.Now())
	switch err := env.PrintResult(*f.asJSON, report, func() { report.print(env.Stdout) }); {
	case err != nil:
		return err
	case len(report.Devices) == 0:
		return exit.New(exit.Failure, "no status records", topic.String(), noRecordsAdvice)
	case report.Unhealthy > 0:
		return &exit.Error{Code: exit.Failure, Lines: []string{"fleet is degraded: " + report.summary()}, Cause: command.ErrDegraded}
	}
	return nil
}

// cloudAdvice is like withAdvice for a topic in the cloud, which Wayside's commands cannot administer.
func cloudAdvice(err error, topic edge.TopicName) string {
	if !strings.Contains(err.Error(), "AuthorizationError") {
		return err.Error()
	}
	return fmt.Sprintf("%v; the namespace must exist, and the role needs: pulsar-admin namespaces grant-permission %s/%s --role ROLE --actions consume",
		err, topic.Tenant, topic.Namespace)
}

// printChanges prints the table until ctx ends. A terminal shows the rows that fit and is redrawn regularly. Other
// output gets a new table when the state or the reason of a device has changed.
func (f *fleetFlags) printChanges(ctx context.Context, env *command.Env, r *fleetReader) error {
	same := func(a, b deviceReport) bool {
		return a.Record.Edge == b.Record.Edge && a.State == b.State && a.Healthy == b.Healthy &&
			slices.Equal(a.Record.Problems, b.Record.Problems)
	}
	var last *fleetReport
	var readErr error // the result of the last check
	for checked := time.Now(); ctx.Err() == nil; async.Sleep(ctx, watchInterval) {
		height, wasFailing := tty.Height(env.Stdout), readErr != nil
		if time.Since(checked) > cloudCheckInterval {
			if readErr, checked = r.readNewPartitions(ctx), time.Now(); ctx.Err() != nil {
				break
			}
		}
		report, redraw := r.fleet.report(time.Now()), height > 0 && !*f.asJSON
		switch {
		case redraw:
			fmt.Fprint(tty.Unescaped(env.Stdout), "\x1b[H\x1b[2J") // clears the screen
			report.printRows(env.Stdout, max(height-8-len(report.differences), 1))
		case last == nil || !slices.EqualFunc(last.Devices, report.Devices, same):
			if err := env.PrintResult(*f.asJSON, report, func() { report.print(env.Stdout); fmt.Fprintln(env.Stdout) }); err != nil {
				return err
			}
		}
		if readErr != nil && (redraw || !wasFailing) {
			env.Note("cannot read the topic, so devices may only seem silent: %s", strings.ReplaceAll(readErr.Error(), "\n", "; "))
		} else if readErr == nil && wasFailing && !redraw {
			env.Note("the topic can be read again")
		}
		last = report
	}
	return nil
}

// fleetReader passes the messages of a topic to a fleet, with a non-durable subscription for each partition.
type fleetReader struct {
	client    pulsar.Client
	topic     string
	fleet     *fleet
	follow    bool            // continue after the stored messages
	opened    map[string]bool // the partitions that have been read
	following sync.WaitGroup
}

// readNewPartitions reads the stored messages of the partitions that it has not read before.
func (r *fleetReader) readNewPartitions(ctx context.Context) error {
	partitions, err := interruptible(ctx, func() ([]string, error) { return r.client.TopicPartitions(r.topic) })
	if err != nil {
		return err
	}
	for _, name := range partitions {
		if r.opened[name] {
			continue
		}
		reader, err := interruptible(ctx, func() (pulsar.Reader, error) {
			return r.client.CreateReader(pulsar.ReaderOptions{
				Topic: name, StartMessageID: pulsar.EarliestMessageID(), ReadCompacted: true,
				ReceiverQueueSize: fleetQueueSize, SubscriptionRolePrefix: "wayside-fleet",
			})
		})
		if err != nil {
			return err
		}
		if err := r.readStored(ctx, reader); err != nil {
			closeWithTimeout(reader.Close)
			return err
		}
		r.opened[name] = true
		if !r.follow {
			closeWithTimeout(reader.Close)
			continue
		}
		r.following.Go(func() {
			for m, err := reader.Next(ctx); err == nil; m, err = reader.Next(ctx) {
				r.add(m, time.Now())
			}
		})
	}
	return nil
}

// interruptible returns the result of a call of the Pulsar client, or gives it up when ctx ends.
func interruptible[T any](ctx context.Context, call func() (T, error)) (zero T, _ error) {
	var result T
	if err := command.Bounded(ctx, math.MaxInt64, func() (err error) { result, err = call(); return err }); err != nil {
		return zero, err
	}
	return result, nil
}

// readStored reads up to the message that is last now, so it ends even if devices keep sending.
func (r *fleetReader) readStored(ctx context.Context, reader pulsar.Reader) error {
	last, err := interruptible(ctx, reader.GetLastMessageID)
	if err != nil || last.EntryID() < 0 {
		return err
	}
	for {
		next, cancel := context.WithTimeout(ctx, operationTimeout)
		m, err := reader.Next(next)
		cancel()
		if errors.Is(err, context.DeadlineExceeded) {
			return errors.New("the last messages do not arrive; they may be encrypted or damaged")
		}
		if err != nil {
			return err
		}
		r.add(m, time.Time{})
		id := m.ID()
		if cmp.Or(cmp.Compare(id.LedgerID(), last.LedgerID()), cmp.Compare(id.EntryID(), last.EntryID()),
			cmp.Compare(max(id.BatchIdx(), 0), last.BatchIdx())) >= 0 {
			return nil
		}
	}
}

// add passes on a message. arrived is when it was received, or zero if it was stored before.
func (r *fleetReader) add(m pulsar.Message, arrived time.Time) {
	if stamp := m.BrokerPublishTime(); stamp != nil && stamp.UnixMilli() > 0 {
		arrived = *stamp
	}
	r.fleet.add(m.Topic(), m.Key(), m.Payload(), arrived)
}
