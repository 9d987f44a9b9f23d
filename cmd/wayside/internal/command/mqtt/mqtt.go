// Package mqtt implements wayside mqtt, and all else that the command line knows about the MQTT front end.
package mqtt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/command"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/frontend/mqtt"
	mqttapi "wayside/edge/frontend/mqtt/api"
	"wayside/edge/units"
)

// Component returns the command line's view of the MQTT front end.
func Component() command.Component {
	return command.Component{
		Command: func(env *command.Env) *cobra.Command {
			c := command.Group("mqtt", "List MQTT names, and manage sessions", topicsCommand(env),
				sessionsCommand(env), deleteCommand(env))
			env.AddAuthFlags(c)
			return c
		},
		PrintStatus:    printStatus,
		MQTTTopics:     topicsOf,
		DescribeBackup: describeBackup,
		Owner: command.Owner{
			Name:         "MQTT",
			Subscription: mqtt.Subscription,
			Purpose:      "the MQTT listener uses it to deliver messages to MQTT subscribers; to discard the queue of one, use wayside mqtt delete",
			TopicUse:     "it stores the messages of MQTT clients (mqtt.topic or mqtt.mappings)",
			TopicLoss:    "The MQTT listener stores its messages there. Subscribers lose those that it has not routed yet.",
		},
	}
}

// topicsOf implements command.Component.MQTTTopics.
func topicsOf(ctx context.Context, client *adminclient.Client, name string) ([]edge.TopicName, error) {
	status, _, err := client.Status(ctx)
	if e, ok := errors.AsType[*exit.Error](err); ok && e.Code == exit.Failure { // The broker has refused.
		e.Lines = append(e.Lines,
			"only an administrator can use an MQTT name here; other users can use wayside consume and wayside produce")
	}

	if err != nil {
		return nil, err
	}

	s, err := console.Section[mqttapi.Status](status.Sections, "mqtt")
	if s == nil {
		return nil, err
	}

	return mqtt.TopicsOf(s.Topics, name), nil
}

func sessionsCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:     "sessions",
		Short:   "List MQTT sessions, the largest backlog first",
		Example: "  wayside mqtt sessions --search tasmota",
		Args:    command.NoArgs,
	}
	search := c.Flags().String("search", "", "list only client IDs that contain `TEXT`")
	count := c.Flags().IntP("count", "n", 50, "list `N` sessions, at most "+strconv.Itoa(mqttapi.MaxSessionPage))
	from := c.Flags().Uint("from", 0, "skip the first `N` sessions")

	return env.Query(c, func(ctx context.Context, client *adminclient.Client, _ []string) (any, func(), error) {
		if err := command.CheckCount(*count, mqttapi.MaxSessionPage); err != nil {
			return nil, nil, err
		}

		query := url.Values{
			"sort":   {"backlog"},
			"search": {*search},
			"n":      {strconv.Itoa(*count)},
			"from":   {fmt.Sprint(*from)},
		}
		var page mqttapi.SessionPage
		err := client.Call(ctx, http.MethodGet, mqttapi.SessionsPath+"?"+query.Encode(), nil, &page)

		return page, func() {
			if len(page.Sessions) == 0 {
				fmt.Fprintln(env.Stdout, "no sessions")
				return
			}

			tty.Table(env.Stdout, "", sessionRows(page.Sessions))
			if end := page.From + len(page.Sessions); end < page.Total {
				fmt.Fprintf(env.Stdout, "%d more: continue with --from %d\n", page.Total-end, end)
			}
		}, err
	})
}

func deleteCommand(env *command.Env) *cobra.Command {
	c := &cobra.Command{
		Use:   "delete [CLIENT_ID]",
		Short: "Delete MQTT sessions with their subscriptions and queued messages",
		Long: "Deletes the session of CLIENT_ID, or the sessions that you select with --match, --role and " +
			"--offline-for. If you combine these flags, a session must match all of them. States how many messages " +
			"would be discarded and asks for confirmation. A connected client is disconnected. It can connect again, " +
			"and then starts a new session. While MQTT is off, only --match '*' is accepted.",
		Example: "  wayside mqtt delete plug-7\n  wayside mqtt delete --match 'script-*' --offline-for 7d",
	}
	var selection mqttapi.Selection
	c.Flags().StringVar(&selection.Match, "match", "",
		"select the client IDs that match `PATTERN`, in which * stands for any text")
	c.Flags().StringVar(&selection.Role, "role", "", "select the sessions of `ROLE`")
	offlineFor := c.Flags().String("offline-for", "",
		"select the sessions whose client has been absent for `DURATION`, such as 7d")
	c.Args = func(c *cobra.Command, args []string) error {
		if selection.Match+selection.Role+*offlineFor != "" {
			return command.NoArgs(c, args)
		}

		return command.Exactly("CLIENT_ID")(c, args)
	}
	yes := command.YesFlag(c)

	return env.Admin(c, func(ctx context.Context, client *adminclient.Client, args []string) error {
		if *offlineFor != "" {
			offline, err := units.ParseDuration(*offlineFor)
			if err != nil || offline < time.Second {
				return command.Invalid("--offline-for "+*offlineFor,
					"expected a duration of at least 1s, such as 12h or 7d")
			}

			selection.OfflineSeconds = int64(offline / time.Second)
		}

		if len(args) == 0 {
			return deleteSessions(ctx, env, client, selection, *yes)
		}

		s, err := findSession(ctx, client, args[0])
		if err != nil {
			return err
		}

		consequences := []string{fmt.Sprintf("Deleting MQTT session %s discards %s and %s. The uplink is not affected.",
			s.ClientID, units.Count(s.Backlog, "queued message"), units.Count(s.Subscriptions, "subscription"))}
		if s.Connected {
			consequences = append(consequences, "It disconnects the client at "+s.Address+".")
		}

		if err := env.Confirm(ctx, *yes, "delete MQTT session "+s.ClientID, consequences...); err != nil {
			return err
		}

		err = client.Call(ctx, http.MethodPost, mqttapi.DeleteSessionPath,
			mqttapi.DeleteRequest{ClientID: args[0]}, nil)
		if err != nil {
			return err
		}

		fmt.Fprintf(env.Stdout, "%s: deleted\n", tty.Escape(args[0]))

		return nil
	})
}

func deleteSessions(
	ctx context.Context, env *command.Env, client *adminclient.Client, selection mqttapi.Selection, yes bool,
) error {
	call := func(request mqttapi.DeleteRequest) (result mqttapi.DeleteResult, err error) {
		err = client.Call(ctx, http.MethodPost, mqttapi.DeleteSessionPath, request, &result)
		return result, err
	}
	found, err := call(mqttapi.DeleteRequest{Selection: selection, DryRun: true})
	if err != nil {
		return err
	}

	if found.Sessions == 0 {
		fmt.Fprintln(env.Stdout, "no sessions match")
		return nil
	}

	sessions := units.Count(found.Sessions, "MQTT session")
	consequence := fmt.Sprintf("Deleting %s discards %s and disconnects %s. The uplink is not affected.",
		sessions, units.Count(found.Backlog, "queued message"), units.Count(found.Connected, "client"))
	if err := env.Confirm(ctx, yes, "delete "+sessions, consequence); err != nil {
		return err
	}

	deleted, err := call(mqttapi.DeleteRequest{Selection: selection})
	if err != nil {
		return err
	}

	fmt.Fprintf(env.Stdout, "%s deleted\n", units.Count(deleted.Sessions, "MQTT session"))

	return nil
}

// maxSessionSearch bounds the part of a client ID that is sent in a URL, in bytes.
const maxSessionSearch = 256

// findSession returns the session with a client ID, or an error that suggests another.
func findSession(ctx context.Context, client *adminclient.Client, id string) (*mqttapi.Session, error) {
	search := id
	if len(search) > maxSessionSearch {
		search = strings.ToValidUTF8(search[:maxSessionSearch], "")
	}

	var known []string
	for _, search := range []string{search, ""} { // all sessions are needed only for a suggestion
		for from, total := 0, 1; from < total; {
			var page mqttapi.SessionPage
			query := url.Values{
				"search": {search},
				"n":      {strconv.Itoa(mqttapi.MaxSessionPage)},
				"from":   {strconv.Itoa(from)},
			}
			err := client.Call(ctx, http.MethodGet, mqttapi.SessionsPath+"?"+query.Encode(), nil, &page)
			if err != nil {
				return nil, err
			}

			for i := range page.Sessions {
				if page.Sessions[i].ClientID == id {
					return &page.Sessions[i], nil
				}

				if len(page.Sessions[i].ClientID) <= maxSessionSearch {
					known = append(known, page.Sessions[i].ClientID)
				}
			}

			from = from + max(len(page.Sessions), 1)
			total = page.Total
		}
	}

	return nil, command.NotFound("MQTT session", id, known, "see wayside mqtt sessions")
}

const (
	shownFilters  = 3   // topic filters in a session's row
	shownClientID = 100 // characters; --json has the whole ID
)

func sessionRows(sessions []mqttapi.Session) [][]string {
	rows := [][]string{{"CLIENT ID", "STATE", "ROLE", "ADDRESS", "BACKLOG", "DROPPED", "LAST SEEN", "FILTERS"}}
	for i := range sessions {
		s := &sessions[i]
		state := "offline"
		seen := "-"
		if s.Connected {
			state = "connected"
		}

		if s.LastSeen > 0 {
			seen = time.UnixMilli(s.LastSeen).UTC().Format(time.RFC3339)
		}

		id := fmt.Sprintf("%.*s", shownClientID, s.ClientID)
		if id != s.ClientID {
			id += "..."
		}

		shown := s.Filters[:min(len(s.Filters), shownFilters)]
		filters := strings.Join(shown, " ")
		if more := s.Subscriptions - len(shown); more > 0 {
			filters += fmt.Sprintf(" and %d more", more)
		}

		rows = append(rows, []string{
			id, state, cmp.Or(s.Role, "-"), cmp.Or(s.Address, "-"), strconv.FormatInt(s.Backlog, 10),
			strconv.FormatInt(s.Dropped, 10), seen, filters,
		})
	}

	return rows
}

// printStatus prints the MQTT section of the status, if there is one.
func printStatus(w io.Writer, sections console.Sections) error {
	s, err := console.Section[mqttapi.Status](sections, "mqtt")
	if s == nil {
		return err
	}

	tty.Line(w, "mqtt", "%s, %d received, %d sent, %d queued, %d retained", units.Count(s.Sessions, "session"),
		s.Received[0]+s.Received[1]+s.Received[2], s.Sent[0]+s.Sent[1]+s.Sent[2], s.QueuedMessages, s.RetainedMessages)
	tty.Line(tty.Details(w), "", "%s, %s, %s", units.Count(s.Connections, "connection"),
		units.Count(s.PersistentSessions, "persistent session"), units.Count(s.Subscriptions, "subscription"))
	tty.Line(tty.Details(w), "", "queues: %s of %s; retained: %s of %s",
		units.HumanBytes(s.QueuedBytes), units.HumanBytes(s.QueueQuota),
		units.HumanBytes(s.RetainedBytes), units.HumanBytes(s.RetainedQuota))
	if s.Held > 0 {
		tty.Line(w, "", "%s held until the store has space", units.Count(s.Held, "message"))
	}

	var drops []string
	for reason, n := range s.Dropped.All() {
		if n > 0 {
			drops = append(drops, fmt.Sprintf("%d %s", n, reason))
		}
	}

	if len(drops) > 0 {
		tty.Line(w, "", "dropped: %s", strings.Join(drops, ", "))
	}

	w = tty.Details(w)
	if len(s.Largest) > 0 {
		tty.Table(w, tty.Indent, sessionRows(s.Largest))
	}

	if more := s.Sessions - len(s.Largest); more > 0 {
		tty.Line(w, "", "%s omitted; see wayside mqtt sessions", units.Count(more, "session"))
	}

	return nil
}
