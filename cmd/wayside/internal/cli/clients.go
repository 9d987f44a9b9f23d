package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/manage"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/clients"
	"wayside/edge/units"
)

// shownTopics is the number of topics in a client's row.
const shownTopics = 2

func (a *App) clientsCommand() *cobra.Command {
	return group("clients", "List and disconnect clients, and see why they are refused",
		a.clientsListCommand(), a.clientsGroupsCommand(), a.clientsRefusalsCommand(), a.clientsDisconnectCommand())
}

func (a *App) clientsListCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "list",
		Short:   "List the connected clients, stuck consumers first",
		Long:    "Rates are in messages per second. An HTTP publisher is listed for five minutes after its last request.",
		Example: "  wayside clients list --protocol mqtt --search tasmota",
		Args:    noArgs,
	}
	search := c.Flags().String("search", "", "list only clients whose ID, address, name, library, role or topics contain `TEXT`")
	protocol := c.Flags().String("protocol", "", "list only clients of `PROTOCOL`: pulsar, mqtt, kafka, websocket or http")
	count := c.Flags().UintP("count", "n", 50, "list `N` clients, at most "+strconv.Itoa(clients.MaxPage))
	from := c.Flags().Uint("from", 0, "skip the first `N` clients")
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if err := oneOf("--protocol", *protocol, clients.Pulsar, clients.MQTT, clients.Kafka, clients.WebSocket, clients.HTTP); *protocol != "" && err != nil {
			return err
		}
		if err := checkCount(*count, clients.MaxPage); err != nil {
			return err
		}
		page, err := listClients(ctx, client, clients.Query{Search: *search, Protocol: *protocol, From: int(*from), N: int(*count)})
		switch {
		case err != nil:
			return err
		case *asJSON:
			return a.printJSON(page)
		case len(page.Clients) == 0:
			fmt.Fprintln(a.Stdout, "no clients; if one fails to connect, see wayside clients refusals")
			return nil
		}
		a.printClients(page)
		return nil
	})
}

func listClients(ctx context.Context, client *adminclient.Client, q clients.Query) (page clients.Page, err error) {
	query := url.Values{"search": {q.Search}, "protocol": {q.Protocol}, "from": {strconv.Itoa(q.From)}, "n": {strconv.Itoa(q.N)}}
	err = client.Call(ctx, http.MethodGet, clients.ListPath+"?"+query.Encode(), nil, &page)
	return page, err
}

func (a *App) printClients(page clients.Page) {
	rows := [][]string{{"ID", "PROTOCOL", "ADDRESS", "NAME", "ROLE", "LIBRARY", "IN/S", "OUT/S", "UNACKED", "TOPICS"}}
	var notes []string
	for _, c := range page.Clients {
		topics := strings.Join(c.Topics[:min(len(c.Topics), shownTopics)], " ")
		if len(c.Topics) > shownTopics {
			topics += " and more"
		}
		if c.TLS {
			c.Protocol += "+tls"
		}
		rows = append(rows, []string{
			c.ID, c.Protocol, c.Address, cmp.Or(c.Name, "-"), cmp.Or(c.Role, "-"), cmp.Or(fmt.Sprintf("%.32s", c.Library), "-"),
			fmt.Sprintf("%.1f", c.RateIn), fmt.Sprintf("%.1f", c.RateOut), fmt.Sprint(c.Unacked), strings.ReplaceAll(topics, "persistent://public/default/", ""),
		})
		if c.Problem != "" {
			notes = append(notes, c.ID+" is STUCK: "+c.Problem)
		}
		if c.LastError != "" {
			notes = append(notes, c.ID+" last error at "+c.LastErrorAt.Format(time.RFC3339)+": "+c.LastError)
		}
	}
	tty.Table(a.Stdout, "", rows)
	if end := page.From + len(page.Clients); end < page.Total {
		fmt.Fprintf(a.Stdout, "%d more: continue with --from %d\n", page.Total-end, end)
	}
	if len(notes) > 0 {
		fmt.Fprintln(a.Stdout)
	}
	for _, note := range notes {
		fmt.Fprintln(a.Stdout, tty.Escape(note))
	}
}

func (a *App) clientsGroupsCommand() *cobra.Command {
	c := &cobra.Command{
		Use:     "groups [GROUP]",
		Short:   "List the Kafka consumer groups, or show the members and offsets of one",
		Long:    "The lag is in records. A group's offset on a topic is the subscription kafka.GROUP, whose backlog counts against storage.quota.",
		Example: "  wayside clients groups\n  wayside clients groups display --json",
		Args:    atMost(1, "GROUP"),
	}
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		groups, err := manage.Broker{Client: client}.KafkaGroups(ctx, args...)
		switch {
		case err != nil:
			return err
		case *asJSON:
			return a.printJSON(groups)
		case len(groups) == 0:
			fmt.Fprintln(a.Stdout, "no Kafka groups")
		case len(args) == 0:
			manage.PrintKafkaGroups(a.Stdout, "", groups)
		default:
			manage.PrintKafkaGroup(a.Stdout, &groups[0])
		}
		return nil
	})
}

func (a *App) clientsRefusalsCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "refusals",
		Short: "Show why clients were refused or disconnected, the newest first",
		Long: "Repetitions from one host are counted. The list starts empty when the broker starts. " +
			"A device that is neither here nor in wayside clients list does not reach the broker: check its address, port and network.",
		Example: "  wayside clients refusals --search 192.168.1.40",
		Args:    noArgs,
	}
	search := c.Flags().String("search", "", "list only refusals that contain `TEXT` in any field")
	count := c.Flags().UintP("count", "n", 20, "list `N` refusals, at most "+strconv.Itoa(clients.MaxRefusals))
	asJSON := jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, _ []string) error {
		if err := checkCount(*count, clients.MaxRefusals); err != nil {
			return err
		}
		var list clients.RefusalList
		query := url.Values{"search": {*search}, "n": {fmt.Sprint(*count)}}
		if err := client.Call(ctx, http.MethodGet, clients.RefusalsPath+"?"+query.Encode(), nil, &list); err != nil {
			return err
		}
		switch {
		case *asJSON:
			return a.printJSON(list)
		case len(list.Refusals) == 0:
			fmt.Fprintln(a.Stdout, "no refusals")
		}
		for _, f := range list.Refusals {
			line := fmt.Sprintf("%s  %s  %s", f.Time.Format(time.RFC3339), strings.ToUpper(string(f.Reason)), describePeer(f.Protocol, f.Peer))
			if f.Topic != "" {
				line += ", topic " + f.Topic
			}
			if f.Count > 1 {
				line += fmt.Sprintf(" (%d times since %s)", f.Count, f.FirstTime.Format(time.RFC3339))
			}
			fmt.Fprintf(a.Stdout, "%s\n    %s\n", tty.Escape(line), tty.Escape(f.Detail))
		}
		return nil
	})
}

// describePeer returns a phrase such as `mqtt client "pump-7" at 10.0.0.7:41200, role pumps`.
func describePeer(protocol string, p clients.Peer) string {
	text := protocol + " client "
	if p.Name != "" {
		text += strconv.Quote(p.Name) + " "
	}
	text += "at " + p.Address
	if p.Role != "" {
		text += ", role " + p.Role
	}
	return text
}

func (a *App) clientsDisconnectCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "disconnect CLIENT",
		Short: "Close the connection of a client",
		Long: "CLIENT is an ID, an address or a name from wayside clients list. Most clients reconnect by themselves. " +
			"To keep one out, revoke its credentials or permissions.",
		Example: "  wayside clients disconnect 4f2a1c",
		Args:    exactlyOne("CLIENT"),
	}
	yes, asJSON := yesFlag(c), jsonFlag(c)
	return a.adminCommand(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		target, err := findClient(ctx, client, args[0])
		if err != nil {
			return err
		}
		consequence := "No stored message is discarded. Unacknowledged messages of a durable subscription are delivered again."
		if target.Protocol == clients.MQTT {
			consequence = fmt.Sprintf("Its will is published. Unless its session is persistent, the messages queued for it are discarded (%d unacknowledged).", target.Unacked)
		}
		who := describePeer(target.Protocol, target.Peer)
		if err := a.confirm(ctx, *yes, "disconnect the "+who, consequence); err != nil {
			return err
		}
		body, _ := json.Marshal(clients.DisconnectRequest{ID: target.ID}) // a string is always encodable
		if err := client.Call(ctx, http.MethodPost, clients.DisconnectPath, body, &target); err != nil {
			return err
		}
		return a.printResult(*asJSON, target, a.sentence("disconnected the %s", who))
	})
}

// findClient returns the client with the given ID, or else the only one with that address or name.
func findClient(ctx context.Context, client *adminclient.Client, name string) (clients.Client, error) {
	var known []string
	var matches []clients.Client
	for from, more := 0, true; more; from += clients.MaxPage {
		page, err := listClients(ctx, client, clients.Query{From: from, N: clients.MaxPage})
		if err != nil {
			return clients.Client{}, err
		}
		for _, c := range page.Clients {
			if c.ID == name {
				return c, nil
			}
			if name != "" && (c.Name == name || c.Address == name) {
				matches = append(matches, c)
			}
			known = append(known, c.ID, c.Address, c.Name)
		}
		more = from+clients.MaxPage < page.Total
	}
	switch len(matches) {
	case 0:
		return clients.Client{}, notFound("client", name, known, "wayside clients list")
	case 1:
		return matches[0], nil
	}
	return clients.Client{}, exit.New(exit.Failure, "several clients match", name, "use an ID from wayside clients list")
}

// connections prints the clients of all protocols, and whether any need attention.
func (p printer) connections(s clients.Summary, t console.TopicTotals) {
	var parts []string
	for _, protocol := range slices.Sorted(maps.Keys(s.ByProtocol)) {
		if n := s.ByProtocol[protocol]; n > 0 {
			parts = append(parts, fmt.Sprint(n, " ", protocol))
		}
	}
	connected := fmt.Sprint(s.Total, " connected")
	if len(parts) > 0 {
		connected += " (" + strings.Join(parts, ", ") + ")"
	}
	p.line("clients", "%s, %s, %s", connected, units.Count(t.Producers, "producer"), units.Count(t.Consumers, "consumer"))
	if s.Stuck > 0 {
		p.line("", "%s with a stuck consumer; see wayside clients list", units.Count(s.Stuck, "client"))
	}
	if s.Refused > 0 {
		p.line("", "%s in the last 5 minutes, %d since the start; see wayside clients refusals", units.Count(s.RecentlyRefused, "refusal"), s.Refused)
	}
}
