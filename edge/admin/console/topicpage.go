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

// TopicPagePath is where a TopicPage is read with GET. search is a part of the name, sort one of
// in, out, backlog and stored, all else being by name, and from the number of topics to pass over.
const TopicPagePath = "/admin/v2/wayside/topics"

// topicsOnPage bounds a page.
const topicsOnPage = 20

// TopicPage is a part of the list of topics that the one who asks has rights on.
type TopicPage struct {
	Total  int        `json:"total"` // that match the search
	From   int        `json:"from"`
	Topics []TopicRow `json:"topics"`
}

// TopicRow is one topic. Of one that is not loaded there are no rates and no clients.
type TopicRow struct {
	Name          string  `json:"name"`
	RateIn        float64 `json:"rateIn"` // messages per second, over the last minute or two
	RateOut       float64 `json:"rateOut"`
	Backlog       int64   `json:"backlog"` // entries, over all subscriptions
	BacklogBytes  int64   `json:"backlogBytes"`
	StoredBytes   int64   `json:"storedBytes"`
	Subscriptions int     `json:"subscriptions"`
	Clients       int     `json:"clients"`    // producers and consumers
	LastAppend    string  `json:"lastAppend"` // RFC 3339, "" for never

	name edge.TopicName
}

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
	rated := by == "in" || by == "out"
	if rated { // else only those on the page are looked into
		look(rows, open)
	}
	slices.SortFunc(rows, func(a, b TopicRow) int { return a.compare(&b, by) })
	page := TopicPage{Total: len(rows), From: min(from, max(len(rows)-1, 0)/topicsOnPage*topicsOnPage)}
	page.Topics = rows[page.From:min(page.From+topicsOnPage, len(rows))]
	if !rated {
		look(page.Topics, open)
	}
	return page, nil
}

// topicRows are the topics that a role has rights on, as their records tell them, and those that
// are loaded. Non-persistent ones have no record.
func (s *service) topicRows(role, search string) ([]TopicRow, map[edge.TopicName]*topic.Topic) {
	rows, open := []TopicRow{}, map[edge.TopicName]*topic.Topic{}
	add := func(record edge.TopicSummary) {
		name := record.Name.String()
		if !strings.Contains(strings.ToLower(name), search) || s.Broker.Authorizer().Allow(role, "", record.Name, catalog.Produce, catalog.Consume) != nil {
			return
		}
		rows = append(rows, TopicRow{
			Name: name, Backlog: backend.EstimateBacklog(&record), BacklogBytes: record.BacklogBytes, StoredBytes: record.Bytes, Subscriptions: record.Subscriptions,
			LastAppend: reportOf(record).LastAppend, name: record.Name,
		})
	}
	for _, record := range s.Broker.Summaries() {
		add(record)
	}
	for _, t := range s.Broker.OpenTopics() {
		open[t.Name()] = t
		if !t.Name().IsPersistent() {
			add(edge.TopicSummary{Name: t.Name()})
		}
	}
	return rows, open
}

// look adds what only loaded topics know.
func look(rows []TopicRow, open map[edge.TopicName]*topic.Topic) {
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
