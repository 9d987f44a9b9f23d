package console

import (
	"cmp"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/internal/backend"
	"wayside/edge/admin/rest"
	"wayside/edge/catalog"
	"wayside/edge/topic"
)

// TopicPagePath is where a GET returns a TopicPage. The parameter search is a substring of the
// name, from is the offset, and sort is in, out, backlog or stored. The default order is by name.
const TopicPagePath = "/admin/v2/wayside/topics"

const topicPageSize = 20

// TopicPage is one page of the topics on which the client may produce or consume.
type TopicPage struct {
	Total  int        `json:"total"` // topics that match the search
	From   int        `json:"from"`
	Topics []TopicRow `json:"topics"`
}

// TopicRow describes one topic. A topic that is not loaded has no rates and no clients.
type TopicRow struct {
	Name          string  `json:"name"`
	RateIn        float64 `json:"rateIn"` // messages per second, averaged over one to two minutes
	RateOut       float64 `json:"rateOut"`
	Backlog       int64   `json:"backlog"` // entries, over all subscriptions
	BacklogBytes  int64   `json:"backlogBytes"`
	StoredBytes   int64   `json:"storedBytes"`
	Subscriptions int     `json:"subscriptions"`
	Clients       int     `json:"clients"`    // producers and consumers
	LastAppend    string  `json:"lastAppend"` // RFC 3339; "" if the topic was never written

	// BacklogMessages counts the messages that the slowest subscription has not acknowledged.
	BacklogMessages int64      `json:"backlogMessages"`
	Cloud           CloudState `json:"cloud"`
	// Sparkline holds the messages received in each of the last 30 minutes, oldest first. The last
	// minute is incomplete. It is empty if there were none.
	Sparkline []uint32 `json:"sparkline"`
	// LastValue is the start of the newest payload as one line of printable text. It is "" if the
	// payload is unknown or the role may not consume.
	LastValue  string `json:"lastValue"`
	SilentKeys int    `json:"silentKeys"` // keys that have stopped publishing

	name edge.TopicName
}

// CloudState says whether the messages of a topic are in the cloud.
type CloudState string

// The cloud states.
const (
	CloudLocal   CloudState = "local"   // no route forwards the topic
	CloudSynced  CloudState = "synced"  // the cloud has confirmed every message
	CloudPending CloudState = "pending" // messages are being sent, or their route is paused
	CloudFailing CloudState = "failing" // messages wait because the cloud is unreachable or refuses them
)

// compare orders rows by the column named by, largest first, and then by name.
func (t *TopicRow) compare(other *TopicRow, by string) int {
	order := 0
	switch by {
	case "in":
		order = cmp.Compare(other.RateIn, t.RateIn)
	case "out":
		order = cmp.Compare(other.RateOut, t.RateOut)
	case "backlog":
		order = cmp.Compare(other.BacklogBytes, t.BacklogBytes)
	case "stored":
		order = cmp.Compare(other.StoredBytes, t.StoredBytes)
	}
	return cmp.Or(order, cmp.Compare(t.Name, other.Name))
}

func (s *service) topicPage(r *http.Request) (any, error) {
	q := r.URL.Query()
	by := q.Get("sort")
	from, err := strconv.Atoi(q.Get("from"))
	if err != nil || from < 0 {
		from = 0
	}
	rows, open := s.topicRows(rest.Role(r), strings.ToLower(q.Get("search")))
	byRate := by == "in" || by == "out"
	if byRate { // other orders need live statistics only for the rows of the page
		addLiveStats(rows, open)
	}
	slices.SortFunc(rows, func(a, b TopicRow) int { return a.compare(&b, by) })
	page := TopicPage{Total: len(rows), From: min(from, max(len(rows)-1, 0)/topicPageSize*topicPageSize)}
	page.Topics = rows[page.From:min(page.From+topicPageSize, len(rows))]
	if !byRate {
		addLiveStats(page.Topics, open)
	}
	return page, nil
}

// topicRows returns a row for each matching topic that role may access, filled from the store's
// summaries. Non-persistent topics have no summary. It also returns the loaded topics.
func (s *service) topicRows(role, search string) ([]TopicRow, map[edge.TopicName]*topic.Topic) {
	rows, open := []TopicRow{}, map[edge.TopicName]*topic.Topic{}
	add := func(summary edge.TopicSummary) {
		name := summary.Name.String()
		if !strings.Contains(strings.ToLower(name), search) || s.Broker.Authorizer().Allow(role, "", summary.Name, catalog.Produce, catalog.Consume) != nil {
			return
		}
		rows = append(rows, TopicRow{
			Name: name, Backlog: backend.EstimateBacklog(&summary), BacklogBytes: summary.BacklogBytes, StoredBytes: summary.Bytes, Subscriptions: summary.Subscriptions,
			LastAppend: topicStatus(summary).LastAppend, name: summary.Name,
		})
	}
	for _, summary := range s.Broker.Summaries() {
		add(summary)
	}
	for _, t := range s.Broker.OpenTopics() {
		open[t.Name()] = t
		if !t.Name().IsPersistent() {
			add(edge.TopicSummary{Name: t.Name()})
		}
	}
	return rows, open
}

// addLiveStats updates the rows of loaded topics from their statistics.
func addLiveStats(rows []TopicRow, open map[edge.TopicName]*topic.Topic) {
	for i := range rows {
		row := &rows[i]
		t, loaded := open[row.name]
		if !loaded {
			continue
		}
		stats := t.Stats()
		row.RateIn, row.RateOut, row.BacklogBytes, row.StoredBytes = stats.RateIn, stats.RateOut, stats.BacklogSize, stats.StorageSize
		row.Subscriptions, row.Clients, row.Backlog = len(stats.Subscriptions), len(stats.Publishers), 0
		for _, sub := range stats.Subscriptions {
			row.Clients += len(sub.Consumers)
			row.Backlog += sub.Backlog
		}
	}
}
