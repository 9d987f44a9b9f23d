package nametree

import (
	"slices"
	"strings"

	"wayside/edge/frontend/mqtt/api"
	"wayside/edge/pattern/filter"
)

// Query selects a page. [api.TopicsPath] describes its fields.
type Query struct {
	Filter, Search string
	ByLevel        bool
	Level          string // empty, or ends with a slash
	From           string
	N              int // at least 1
}

// Broker provides a page's retained messages and destinations. Its methods are called without a lock.
type Broker interface {
	// RetainedNames calls visit with the names >= from that have a retained message, in order, until it returns false.
	RetainedNames(from string, visit func(name string, size int) bool)
	// Retained fills in Retained for a name. If withValue is set, it also fills in Value and Size, and may correct
	// the destination.
	Retained(name string, last *api.LastMessage, withValue bool)
	// Destination returns the topic that stores a message, or "", and whether the message goes to the cloud.
	Destination(name string, live bool) (topic string, forwarded bool)
}

// Page answers a query. It may wait for the disk, but never delays [Tracker.See] by more than a few records. It is
// not a snapshot: a name that is added or evicted meanwhile may be missed, or counted twice.
func (t *Tracker) Page(q Query, b Broker) api.TopicPage {
	q.Search = strings.ToLower(q.Search)
	p := pager{Query: q, broker: b, TopicPage: api.TopicPage{Topics: []api.TopicNode{}}}
	prefix, now := q.Level, t.now()
	if prefix == "" {
		prefix = filter.Prefix(q.Filter)
	}
	t.each(prefix, func(r *record) { p.add(r.name, r.traffic(now), r.live) })
	b.RetainedNames(prefix, func(name string, _ int) bool {
		switch {
		case !strings.HasPrefix(name, prefix):
			return false
		case len(name) > api.MaxListedName:
			p.LongNames = true
		case !t.has(name):
			p.add(name, api.Traffic{}, true)
		}
		return true
	})
	if len(p.Topics) > q.N {
		p.Topics, p.Next = p.Topics[:q.N], p.Topics[q.N].Name
	}
	for _, node := range p.Topics {
		if last, tracked := node.Last, false; last != nil {
			last.Value, last.Size, tracked = t.value(node.Name)
			b.Retained(node.Name, last, !tracked)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	p.Evicted, p.LongNames = t.evicted, p.LongNames || t.longNames
	return p.TopicPage
}

// pager collects the first N+1 nodes of a query from names in any order.
type pager struct {
	Query
	api.TopicPage
	broker Broker
}

// add counts a name that starts with Level, if it matches, and adds it to its node.
func (p *pager) add(name string, traffic api.Traffic, live bool) {
	if p.Filter != "" && !filter.Match(p.Filter, name) || p.Search != "" && !strings.Contains(strings.ToLower(name), p.Search) {
		return
	}
	p.Total++
	nodeName := name
	if i := strings.IndexByte(name[len(p.Level):], '/'); p.ByLevel && i >= 0 {
		nodeName = name[:len(p.Level)+i]
	}
	node := p.node(nodeName)
	if node == nil {
		return
	}
	topic, forwarded := p.broker.Destination(name, live)
	if nodeName == name {
		node.Last = &api.LastMessage{Traffic: traffic, StoredIn: topic, Forwarded: forwarded}
		return
	}
	if node.Below == nil {
		node.Below = &api.Subtree{}
	}
	below := node.Below
	if traffic.Messages > 0 && (below.Messages == 0 || traffic.AgeMillis < below.AgeMillis) {
		below.AgeMillis = traffic.AgeMillis
	}
	below.Names, below.Messages, below.Rate = below.Names+1, below.Messages+traffic.Messages, below.Rate+traffic.Rate
	if forwarded {
		below.Forwarded++
	}
}

// node returns the node with a name, which it adds if necessary, or nil if that belongs to another page.
func (p *pager) node(name string) *api.TopicNode {
	i, found := slices.BinarySearchFunc(p.Topics, name, func(n api.TopicNode, name string) int { return strings.Compare(n.Name, name) })
	if name < p.From || i > p.N {
		return nil
	}
	if !found {
		p.Topics = slices.Insert(p.Topics[:min(len(p.Topics), p.N)], i, api.TopicNode{Name: name})
	}
	return &p.Topics[i]
}
