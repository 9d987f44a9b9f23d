package uplink

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/units"
	"wayside/uplink/api"
)

// dlqFlags holds the flags that select dead letters.
type dlqFlags struct {
	topic, from, reason string
	limit               int
	all                 bool
}

func dlqCommand(env *command.Env) *cobra.Command {
	return command.Group("dlq", "Manage dead letters",
		dlqListCommand(env), dlqShowCommand(env), dlqRetryCommand(env), dlqDropCommand(env))
}

func (f *dlqFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.topic, "topic", "", "use only this dead-letter `TOPIC` (default: all)")
}

const defaultDLQListSize = 20

func dlqListCommand(env *command.Env) *cobra.Command {
	var f dlqFlags
	c := &cobra.Command{
		Use:     "list",
		Short:   "List dead letters, oldest first",
		Example: "  wayside uplink dlq list --reason 'size limit'",
		Args:    command.NoArgs,
	}
	f.add(c)
	c.Flags().IntVarP(&f.limit, "count", "n", defaultDLQListSize,
		"list `N` messages, at most "+strconv.Itoa(api.MaxDeadLetterPage))
	c.Flags().StringVar(&f.from, "from", "", "start at this message `ID`")
	c.Flags().StringVar(&f.reason, "reason", "", "select only messages whose reason contains `TEXT`")

	return env.Query(c, func(ctx context.Context, client *adminclient.Client, _ []string) (any, func(), error) {
		if err := command.CheckCount(f.limit, api.MaxDeadLetterPage); err != nil {
			return nil, nil, err
		}

		page, err := f.page(ctx, client, "", f.from, f.limit)

		return page, func() {
			if len(page.Messages) > 0 {
				tty.Table(env.Stdout, "", deadLetterRows(page.Messages))
			} else if page.Next == "" {
				fmt.Fprintln(env.Stdout, "no dead letters")
			}

			if page.Next != "" {
				fmt.Fprintf(env.Stdout, "more results: continue with --from %s\n", page.Next)
			}
		}, err
	})
}

func deadLetterRows(all []api.DeadLetter) [][]string {
	rows := [][]string{{"ID", "TOPIC", "INDEX", "SIZE", "AGE", "REASON"}}
	for i := range all {
		d := &all[i]
		topic := cmp.Or(d.MQTT, d.Topic)
		if d.Downlink {
			topic = "cloud " + d.Topic
		}

		rows = append(rows, []string{
			d.ID, topic, cmp.Or(d.Index, "-"), units.HumanBytes(int64(d.Size)), units.Seconds(d.AgeSeconds), d.Reason,
		})
	}

	return rows
}

// page fetches up to limit dead letters, starting at ID from in the dead-letter topic pageTopic.
func (f *dlqFlags) page(
	ctx context.Context, client *adminclient.Client, pageTopic, from string, limit int,
) (page api.DeadLetterPage, err error) {
	v := url.Values{}
	for name, value := range map[string]string{
		"topic":  f.topic,
		"at":     pageTopic,
		"from":   from,
		"reason": f.reason,
		"n":      strconv.Itoa(limit),
	} {
		if value != "" {
			v.Set(name, value)
		}
	}

	return page, client.GetUplink(ctx, "dlq?"+v.Encode(), &page)
}

func dlqShowCommand(env *command.Env) *cobra.Command {
	var f dlqFlags
	c := &cobra.Command{
		Use:     "show ID",
		Short:   "Show a dead letter's properties and the start of its payload",
		Example: "  wayside uplink dlq show 12:0",
		Args:    command.Exactly("ID"),
	}
	f.add(c)

	return env.Query(c, func(ctx context.Context, client *adminclient.Client, args []string) (any, func(), error) {
		var d api.DeadLetter
		err := client.GetUplink(ctx, "dlq/show?"+url.Values{"topic": {f.topic}, "id": args}.Encode(), &d)
		if err != nil {
			return nil, nil, err
		}

		return &d, func() { printDeadLetter(env, &d) }, nil
	})
}

func printDeadLetter(env *command.Env, d *api.DeadLetter) {
	from := cmp.Or(d.MQTT, d.Topic)
	to := d.Target
	if d.Downlink {
		from = d.Topic
		to = cmp.Or(d.MQTT, d.Target)
	}

	rows := [][]string{
		{"id", d.ID},
		{"on", d.DeadLetterTopic},
		{"from", from},
		{"to", to},
		{"index", d.Index},
		{"key", d.Key},
		{"reason", d.Reason},
		{"since", d.Time.String()},
	}
	if d.Downlink {
		rows = append(rows, []string{"direction", "downlink"})
	}

	if d.NotRetryable != "" {
		rows = append(rows, []string{"retry", "not possible: " + d.NotRetryable})
	}

	for _, name := range slices.Sorted(maps.Keys(d.Properties)) {
		rows = append(rows, []string{"property", name + "=" + d.Properties[name]})
	}

	kind := "text"
	if d.Hex {
		kind = "hex"
	}

	rows = append(rows, []string{"payload", fmt.Sprintf("%d bytes, first %d shown as %s:", d.Size, d.Shown, kind)})
	tty.Table(env.Stdout, "", rows)
	fmt.Fprintln(env.Stdout, d.Payload)
}

func dlqRetryCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "retry ID... | --all",
		Short: "Resend dead letters to their original destination",
		Long: "Each message is removed from the dead-letter topic once it has been delivered. " +
			"A message that is rejected again is kept, and the reason is printed. " +
			"Messages that were dead-lettered as raw entries (encrypted, chunked or unreadable) cannot be resent. " +
			"--all stops if the cloud is unreachable.",
		Example: "  wayside uplink dlq retry 12:0 12:3\n  wayside uplink dlq retry --all --reason 'size limit'",
	}

	return dlqBatchCommand(env, c,
		nil, func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (done int, err error) {
			var errs []error
			for _, id := range ids {
				var r api.RetryResult
				err := client.PostUplink(ctx, "dlq/retry", api.Request{Topic: topic, IDs: []string{id}}, &r)
				if err != nil {
					return done, errors.Join(append(errs, err, errAbort)...)
				}

				if r.Reason != "" {
					errs = append(errs, exit.New(exit.Failure, "retry failed, message kept", id, r.Reason))
					if r.LinkDown {
						return done, errors.Join(append(errs, errAbort)...)
					}

					continue
				}

				done++
				fmt.Fprintf(env.Stdout, "%s: sent to %s\n", id, tty.Escape(r.Target))
			}

			return done, errors.Join(errs...)
		})
}

func dlqDropCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:     "drop ID... | --all",
		Short:   "Delete dead letters permanently",
		Long:    "States how many messages would be discarded and asks for confirmation.",
		Example: "  wayside uplink dlq drop 12:0\n  wayside uplink dlq drop --all --topic plant/line/wayside.dlq",
	}
	yes := command.YesFlag(c)
	confirm := func(ctx context.Context, n int) error {
		what := units.Count(n, "dead letter")
		return env.Confirm(ctx, *yes, "drop "+what, "This discards "+what+".",
			"WARNING: a dead letter did NOT reach the cloud (or this broker, if it came from a downlink), and never will. "+
				"To resend it, use wayside uplink dlq retry.")
	}

	return dlqBatchCommand(env, c,
		confirm, func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (int, error) {
			if err := client.PostUplink(ctx, "dlq/drop", api.Request{Topic: topic, IDs: ids}, nil); err != nil {
				return 0, errors.Join(err, errAbort)
			}

			return len(ids), nil
		})
}

// errAbort stops a batch whose remaining requests would also fail. It is not printed.
var errAbort = errors.New("batch aborted")

// dlqPageSize is the number of dead letters that --all processes per request.
const dlqPageSize = 100

// maxReportedFailures bounds the number of pages whose errors are reported.
const maxReportedFailures = 10

// dlqAction processes dead letters of one dead-letter topic, and returns how many it has processed.
type dlqAction func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (int, error)

// dlqBatchCommand completes c as a command that applies do to the given IDs or to all dead letters.
// Unless confirm is nil, it must first accept their number, and dead letters that arrive later are left alone.
func dlqBatchCommand(
	env *command.Env, c *cobra.Command, confirm func(context.Context, int) error, do dlqAction,
) *cobra.Command {
	var f dlqFlags
	f.add(c)
	c.Flags().BoolVar(&f.all, "all", false, "select all current dead letters")
	c.Flags().StringVar(&f.reason, "reason", "", "with --all, select only messages whose reason contains `TEXT`")
	c.Args = func(c *cobra.Command, args []string) error {
		switch {
		case len(args) == 0 && !f.all:
			return command.UsageError(c, "missing ID", "specify IDs or --all; ")
		case len(args) > 0 && (f.all || f.reason != ""):
			return command.UsageError(c, strings.Join(args, " "), "--all and --reason cannot be combined with IDs; ")
		}

		return nil
	}

	return env.Admin(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		var errs []error
		done := 0
		process := func(groups map[string][]string) bool {
			n, err := eachGroup(groups, func(topic string, ids []string) (int, error) {
				return do(ctx, client, topic, ids)
			})
			done += n
			if err != nil && (len(errs) < maxReportedFailures || errors.Is(err, errAbort)) {
				errs = append(errs, err)
			}

			return !errors.Is(err, errAbort)
		}
		var listErr error
		if confirm == nil {
			listErr = f.eachPage(ctx, client, args, process)
		} else {
			pages, err := f.confirmedPages(ctx, client, args, confirm)
			if err != nil {
				return err
			}

			for _, groups := range pages {
				if !process(groups) {
					break
				}
			}
		}

		fmt.Fprintf(env.Stdout, "%s processed\n", units.Count(done, "message"))

		return errors.Join(append(errs, listErr)...)
	})
}

// eachPage calls visit with ids, or for --all with each page of IDs, until it returns false. The IDs
// are grouped by dead-letter topic.
func (f *dlqFlags) eachPage(
	ctx context.Context, client *adminclient.Client, ids []string, visit func(map[string][]string) bool,
) (err error) {
	if !f.all {
		visit(map[string][]string{f.topic: ids})
		return nil
	}

	for page := (api.DeadLetterPage{}); ; {
		if page, err = f.page(ctx, client, page.NextTopic, page.Next, dlqPageSize); err != nil {
			return err
		}

		groups := map[string][]string{}
		for i := range page.Messages {
			d := &page.Messages[i]
			groups[d.DeadLetterTopic] = append(groups[d.DeadLetterTopic], d.ID)
		}

		if !visit(groups) || page.Next == "" {
			return nil
		}
	}
}

// confirmedPages collects the pages of eachPage, and has the number of IDs confirmed unless it is 0.
func (f *dlqFlags) confirmedPages(
	ctx context.Context, client *adminclient.Client, ids []string, confirm func(context.Context, int) error,
) (pages []map[string][]string, err error) {
	total := 0
	err = f.eachPage(ctx, client, ids, func(groups map[string][]string) bool {
		pages = append(pages, groups)
		for _, group := range groups {
			total += len(group)
		}

		return true
	})
	if err == nil && total > 0 {
		err = confirm(ctx, total)
	}

	return pages, err
}

// eachGroup calls do for each group in name order, until errAbort.
func eachGroup(groups map[string][]string, do func(string, []string) (int, error)) (done int, err error) {
	for _, name := range slices.Sorted(maps.Keys(groups)) {
		n, failure := do(name, groups[name])
		done += n
		err = errors.Join(err, failure)
		if errors.Is(failure, errAbort) {
			break
		}
	}

	return done, err
}
