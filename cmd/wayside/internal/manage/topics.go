package manage

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/tty"
	"wayside/edge"
	"wayside/edge/admin/console"
	"wayside/edge/units"
)

// TopicQuery selects topics. The zero value selects all, ordered by name.
type TopicQuery struct {
	Namespace string // "tenant/namespace"
	Search    string // a substring of the fully qualified name
	Sort      string // see console.TopicPagePath
	Limit     int    // 0 means no limit
}

// Topics lists the topics that the client's role may use. Each partition is a topic of its own. It
// loads no topic.
func (b Broker) Topics(ctx context.Context, q TopicQuery) ([]console.TopicRow, error) {
	prefix := ""
	if q.Namespace != "" {
		prefix = "://" + q.Namespace + "/"
	}
	rows, seen := []console.TopicRow{}, map[string]bool{}
	for from := 0; ; {
		var page console.TopicPage
		query := url.Values{"search": {cmp.Or(q.Search, prefix)}, "sort": {q.Sort}, "from": {strconv.Itoa(from)}}
		if err := b.Client.Call(ctx, http.MethodGet, console.TopicPagePath+"?"+query.Encode(), nil, &page); err != nil {
			return nil, err
		}
		for _, row := range page.Topics {
			if seen[row.Name] || !strings.Contains(row.Name, prefix) { // the order can change between pages
				continue
			}
			seen[row.Name] = true
			if rows = append(rows, row); len(rows) == q.Limit {
				return rows, nil
			}
		}
		next := page.From + len(page.Topics)
		if next >= page.Total || next <= from {
			break
		}
		from = next
	}
	if len(rows) == 0 && q.Namespace != "" {
		return rows, b.checkNamespace(ctx, q.Namespace)
	}
	return rows, nil
}

// PrintTopics writes a table of topics.
func PrintTopics(w io.Writer, topics []console.TopicRow) {
	if len(topics) == 0 {
		fmt.Fprintln(w, "no topics")
		return
	}
	rows := [][]string{{"TOPIC", "IN/S", "OUT/S", "BACKLOG", "STORED", "CLOUD", "SUBSCRIPTIONS", "CLIENTS", "LAST MESSAGE"}}
	for i := range topics {
		t := &topics[i]
		last, _ := time.Parse(time.RFC3339, t.LastAppend) // empty if the topic was never written
		rows = append(rows, []string{
			ShortName(t.Name), fmt.Sprintf("%.1f", t.RateIn), fmt.Sprintf("%.1f", t.RateOut), fmt.Sprint(t.BacklogMessages), units.HumanBytes(t.StoredBytes),
			string(t.Cloud), strconv.Itoa(t.Subscriptions), strconv.Itoa(t.Clients), Ago(last),
		})
	}
	tty.Table(w, "", rows)
	for i := range topics {
		if t := &topics[i]; t.SilentKeys > 0 {
			fmt.Fprintf(w, "%[1]s has %[2]s; see wayside topics keys %[1]s\n", tty.Escape(ShortName(t.Name)), units.Count(t.SilentKeys, "silent key"))
		}
	}
}

// Partitions returns the partitions of a partitioned topic, or else the topic itself. If the topic
// does not exist, the error suggests another.
func (b Broker) Partitions(ctx context.Context, name edge.TopicName) ([]edge.TopicName, error) {
	var metadata struct{ Partitions int }
	err := b.get(ctx, topicPath(name)+"/partitions", &metadata)
	switch {
	case isNotFound(err):
		return nil, b.topicNotFound(ctx, name)
	case err != nil:
		return nil, err
	case metadata.Partitions == 0:
		return []edge.TopicName{name}, nil
	}
	var names []edge.TopicName
	for i := range metadata.Partitions {
		names = append(names, name.WithPartition(i))
	}
	return names, nil
}

// topicNotFound suggests a topic with the same name in another namespace, or else a similar name.
func (b Broker) topicNotFound(ctx context.Context, name edge.TopicName) error {
	short := ShortName(name.String())
	rows, _ := b.Topics(ctx, TopicQuery{}) // without them, there is only no suggestion
	var known []string
	for i := range rows {
		t, err := edge.ParseTopicName(rows[i].Name)
		if t, _ = t.Partition(); err != nil || t == name {
			continue
		}
		if t.Local == name.Local {
			return exit.New(exit.Failure, "topic not found", short, "did you mean "+ShortName(t.String())+"?")
		}
		known = append(known, ShortName(t.String()))
	}
	return notFound("topic", short, known, "see wayside topics list")
}

// CreateTopic creates a topic, which is partitioned if partitions is positive.
func (b Broker) CreateTopic(ctx context.Context, name edge.TopicName, partitions int) error {
	path, body := topicPath(name), any(nil)
	if partitions > 0 {
		path, body = path+"/partitions", partitions
	}
	err := b.Client.Request(ctx, http.MethodPut, path, body, nil)
	if isNotFound(err) {
		return b.namespaceNotFound(ctx, name.NamespaceName())
	}
	return failed(err, "create topic", ShortName(name.String()))
}

// DeleteTopic deletes a topic with all its partitions, and returns the discarded counts. Without
// force, it refuses if clients are connected or messages have not reached the cloud.
func (b Broker) DeleteTopic(ctx context.Context, name edge.TopicName, force bool, confirm Confirm) (Loss, error) {
	t, err := b.Topic(ctx, name, DefaultThresholds())
	if err != nil {
		return Loss{}, err
	}
	short, loss := ShortName(t.Name), t.loss()
	if reason := loss.needsForce(); reason != "" && !force {
		return Loss{}, exit.New(exit.Failure, "cannot delete topic", short, reason)
	}
	if err := confirm("delete topic "+short, loss.describe("Deleting topic "+short)...); err != nil {
		return Loss{}, err
	}
	path := topicPath(name)
	if t.Partitions > 0 {
		path += "/partitions"
	}
	err = b.Client.Request(ctx, http.MethodDelete, path+"?force="+strconv.FormatBool(force), nil, nil)
	if r, ok := errors.AsType[*adminclient.Rejection](err); ok && r.Status == http.StatusPreconditionFailed && !force {
		r.Reason += "; pass --force to delete it anyway"
	}
	return loss, failed(err, "delete topic", short)
}

// MaxPeek is the number of recent messages that the broker returns for a topic.
const MaxPeek = 20

// Message is a stored message. The broker truncates long fields.
type Message struct {
	ID         string            `json:"id"`
	Topic      string            `json:"topic"` // the partition, in a partitioned topic
	Published  time.Time         `json:"published,omitzero"`
	Producer   string            `json:"producer"`
	Key        string            `json:"key,omitempty"`
	Properties map[string]string `json:"properties,omitempty"`
	Size       int               `json:"size"`                     // of the whole payload, in bytes
	Truncated  bool              `json:"truncated,omitempty"`      // only the start of the payload follows
	Payload    *string           `json:"payload,omitempty"`        // if it is valid UTF-8
	Binary     []byte            `json:"payload_base64,omitempty"` // otherwise
	Problem    string            `json:"problem,omitempty"`        // why there is no payload
}

// Peek returns the newest n messages of a topic, oldest first. n is at most MaxPeek.
func (b Broker) Peek(ctx context.Context, name edge.TopicName, n int) ([]Message, error) {
	if !name.IsPersistent() {
		return nil, exit.New(exit.Failure, "cannot peek", name.String(), "a non-persistent topic stores no messages; use wayside consume")
	}
	partitions, err := b.Partitions(ctx, name)
	if err != nil {
		return nil, err
	}
	messages := []Message{}
	for _, partition := range partitions {
		var recent []console.RecentMessage
		if err := b.get(ctx, topicPath(partition)+"/wayside/messages", &recent); err != nil && !isNotFound(err) {
			return nil, failed(err, "peek", ShortName(partition.String()))
		}
		for _, r := range slices.Backward(recent) {
			m := Message{ID: r.ID, Topic: partition.String(), Producer: r.Producer, Key: r.Key, Properties: r.Properties, Size: r.Size, Problem: r.Problem}
			m.Published, _ = time.Parse(time.RFC3339, r.Published) // a corrupt entry has none
			m.setPayload(r.Payload)
			messages = append(messages, m)
		}
	}
	if len(partitions) > 1 {
		slices.SortStableFunc(messages, func(a, b Message) int { return a.Published.Compare(b.Published) })
	}
	return messages[max(len(messages)-n, 0):], nil
}

func (m *Message) setPayload(payload []byte) {
	if m.Problem != "" {
		return
	}
	m.Truncated = len(payload) < m.Size
	text := payload
	for i := 1; m.Truncated && i < utf8.UTFMax && len(text) > 0 && !utf8.Valid(text); i++ { // the broker may have split a character
		text = text[:len(text)-1]
	}
	if utf8.Valid(text) {
		m.Payload = new(string(text))
	} else {
		m.Binary = payload
	}
}

// PrintMessages writes a table of the messages of a topic.
func PrintMessages(w io.Writer, topic edge.TopicName, messages []Message) {
	if len(messages) == 0 {
		fmt.Fprintln(w, "no stored messages")
		return
	}
	rows := [][]string{{"ID", "PUBLISHED", "KEY", "PAYLOAD"}}
	for i := range messages {
		m := &messages[i]
		id, payload := m.ID, "(hex) "+hex.EncodeToString(m.Binary)
		if m.Topic != topic.String() {
			id += " in " + strings.TrimPrefix(m.Topic, topic.String()+"-")
		}
		if m.Payload != nil {
			payload = *m.Payload
		} else if m.Problem != "" {
			payload = "(" + m.Problem + ")"
		}
		if m.Truncated {
			payload += "... (" + units.HumanBytes(int64(m.Size)) + ")"
		}
		rows = append(rows, []string{id, m.Published.Format(time.RFC3339), cmp.Or(m.Key, "-"), payload})
	}
	tty.Table(w, "", rows)
}
