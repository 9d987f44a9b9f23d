package cli

import (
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
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/cmd/wayside/internal/units"
	"wayside/uplink/api"
)

// dlqFlags choose parked messages.
type dlqFlags struct {
	topic, from, reason string
	limit               int
	all                 bool
}

func (a *App) dlqCommand() *cobra.Command {
	return group("dlq", "Look after what the uplink has set aside",
		a.dlqListCommand(), a.dlqShowCommand(), a.dlqRetryCommand(), a.dlqDropCommand())
}

func (f *dlqFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.topic, "topic", "", "only of this parking `TOPIC`; all by default")
}

// defaultDLQListSize is how many messages a list has by default.
const defaultDLQListSize = 20

func (a *App) dlqListCommand() *cobra.Command {
	var p dlqFlags
	c := &cobra.Command{
		Use:   "list",
		Short: "List parked messages, the oldest first",
		Args:  noArgs,
	}
	p.add(c)
	c.Flags().IntVarP(&p.limit, "count", "n", defaultDLQListSize, "`NUMBER` of messages, at most "+strconv.Itoa(api.MaxDeadLetterPage))
	c.Flags().StringVar(&p.from, "from", "", "begin with this `ID`")
	c.Flags().StringVar(&p.reason, "reason", "", "only those whose reason has this `TEXT`")
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if p.limit < 1 || p.limit > api.MaxDeadLetterPage {
			return exit.New(exit.Usage, "wrong usage", "-n "+strconv.Itoa(p.limit), "write 1 to "+strconv.Itoa(api.MaxDeadLetterPage))
		}
		page, err := p.page(ctx, client, "", p.from, p.limit)
		if err != nil {
			return err
		}
		if len(page.Messages) > 0 {
			tty.Table(a.Stdout, "", deadLetterRows(page.Messages))
		} else if page.Next == "" {
			fmt.Fprintln(a.Stdout, "nothing is parked")
		}
		if page.Next != "" {
			fmt.Fprintf(a.Stdout, "there are more: --from %s\n", page.Next)
		}
		return nil
	})
}

func deadLetterRows(all []api.DeadLetter) [][]string {
	rows := [][]string{{"ID", "TOPIC", "INDEX", "SIZE", "AGE", "REASON"}}
	for i := range all {
		r := &all[i]
		topic, index := r.Topic, r.Index
		if r.Downlink {
			topic = "cloud " + topic
		}
		if index == "" {
			index = "-"
		}
		rows = append(rows, []string{r.ID, topic, index, units.HumanBytes(int64(r.Size)), units.Seconds(r.AgeSeconds), r.Reason})
	}
	return rows
}

// page asks for a page.
func (p *dlqFlags) page(ctx context.Context, client *adminclient.Client, at, from string, limit int) (page api.DeadLetterPage, err error) {
	v := url.Values{}
	for name, value := range map[string]string{"topic": p.topic, "at": at, "from": from, "reason": p.reason, "n": strconv.Itoa(limit)} {
		if value != "" {
			v.Set(name, value)
		}
	}
	return page, client.GetUplink(ctx, "dlq?"+v.Encode(), &page)
}

func (a *App) dlqShowCommand() *cobra.Command {
	var p dlqFlags
	c := &cobra.Command{
		Use:   "show ID",
		Short: "Show a parked message with its properties and the beginning of its payload",
		Args:  exactlyOne("ID"),
	}
	p.add(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		var r api.DeadLetter
		if err := client.GetUplink(ctx, "dlq/show?"+url.Values{"topic": {p.topic}, "id": args}.Encode(), &r); err != nil {
			return err
		}
		a.printDeadLetter(&r)
		return nil
	})
}

func (a *App) printDeadLetter(r *api.DeadLetter) {
	rows := [][]string{{"id", r.ID}, {"on", r.DeadLetterTopic}, {"from", r.Topic}, {"to", r.Target}, {"index", r.Index}, {"key", r.Key},
		{"reason", r.Reason}, {"since", r.Time.String()}}
	if r.Downlink {
		rows = append(rows, []string{"way", "it came from the cloud, to a local topic"})
	}
	if r.NotRetryable != "" {
		rows = append(rows, []string{"retry", "not possible: " + r.NotRetryable})
	}
	for _, name := range slices.Sorted(maps.Keys(r.Properties)) {
		rows = append(rows, []string{"property", name + "=" + r.Properties[name]})
	}
	kind := "text"
	if r.Hex {
		kind = "hex"
	}
	rows = append(rows, []string{"payload", fmt.Sprintf("%d bytes, %d of them as %s:", r.Size, r.Shown, kind)})
	tty.Table(a.Stdout, "", rows)
	fmt.Fprintln(a.Stdout, r.Payload)
}

func (a *App) dlqRetryCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "retry ID... | --all",
		Short: "Send parked messages again to where they were to go",
		Long: "Each is taken off the parking topic when it has arrived. One that is refused again stays, with the reason told. What was " +
			"parked as it was (encrypted, in chunks, unreadable) cannot be sent again. --all ends where the cloud cannot be reached.",
		Example: "  wayside uplink dlq retry 12:0 12:3\n  wayside uplink dlq retry --all --reason larger",
	}
	return a.dlqBatchCommand(c, func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (done int, err error) {
		var errs []error
		for _, id := range ids {
			var r api.RetryResult
			if err := client.PostUplink(ctx, "dlq/retry", api.Request{Topic: topic, IDs: []string{id}}, &r); err != nil {
				return done, errors.Join(append(errs, err, errAbort)...)
			}
			if r.Reason != "" {
				errs = append(errs, exit.New(exit.Failure, "not sent, it stays", id, r.Reason))
				if r.LinkDown {
					return done, errors.Join(append(errs, errAbort)...)
				}
				continue
			}
			done++
			fmt.Fprintf(a.Stdout, "%s: sent to %s\n", id, tty.Escape(r.Target))
		}
		return done, errors.Join(errs...)
	})
}

func (a *App) dlqDropCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "drop ID... | --all",
		Short:   "Give parked messages up for good",
		Example: "  wayside uplink dlq drop 12:0\n  wayside uplink dlq drop --all --topic plant/line/wayside.dlq",
	}
	return a.dlqBatchCommand(c, func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (int, error) {
		if err := client.PostUplink(ctx, "dlq/drop", api.Request{Topic: topic, IDs: ids}, nil); err != nil {
			return 0, errors.Join(err, errAbort)
		}
		return len(ids), nil
	})
}

// errAbort says that what follows would fail alike. It is nothing to tell.
var errAbort = errors.New("no more of them")

// dlqPageSize is how many messages of --all are asked for, and dropped, at once.
const dlqPageSize = 100

// maxReportedFailures bounds the pages of which all that failed is told.
const maxReportedFailures = 10

// dlqBatchCommand is a command on messages by id, or on all. do says how many are done.
func (a *App) dlqBatchCommand(c *cobra.Command, do func(ctx context.Context, client *adminclient.Client, topic string, ids []string) (int, error)) *cobra.Command {
	var p dlqFlags
	p.add(c)
	c.Flags().BoolVar(&p.all, "all", false, "all parked messages that there are now")
	c.Flags().StringVar(&p.reason, "reason", "", "with --all only those whose reason has this `TEXT`")
	c.Args = func(c *cobra.Command, args []string) error {
		switch {
		case len(args) == 0 && !p.all:
			return usageError(c, "no ID", "name some, or write --all: ")
		case len(args) > 0 && (p.all || p.reason != ""):
			return usageError(c, strings.Join(args, " "), "--all and --reason do not go with an ID, ")
		}
		return nil
	}
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		var errs []error
		done, page := 0, api.DeadLetterPage{}
		for first := true; first || page.Next != ""; first = false {
			groups := map[string][]string{p.topic: args} // ids by parking topic
			if p.all {
				var err error
				if page, err = p.page(ctx, client, page.NextTopic, page.Next, dlqPageSize); err != nil {
					errs = append(errs, err)
					break
				}
				groups = map[string][]string{}
				for i := range page.Messages {
					r := &page.Messages[i]
					groups[r.DeadLetterTopic] = append(groups[r.DeadLetterTopic], r.ID)
				}
			}
			n, err := eachGroup(groups, func(topic string, ids []string) (int, error) { return do(ctx, client, topic, ids) })
			done += n
			if err != nil && (len(errs) < maxReportedFailures || errors.Is(err, errAbort)) {
				errs = append(errs, err)
			}
			if errors.Is(err, errAbort) {
				break
			}
		}
		fmt.Fprintf(a.Stdout, "%s: done\n", units.Count(done, "message"))
		return errors.Join(errs...)
	})
}

// eachGroup goes through groups in the order of their names.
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
