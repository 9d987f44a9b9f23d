package edge

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// TopicName is a parsed, fully qualified topic name. It is comparable.
type TopicName struct {
	Domain    string // "persistent" or "non-persistent"
	Tenant    string
	Namespace string
	Local     string // includes the "-partition-N" suffix of a partition
}

// Persistent and NonPersistent are the two domains.
const (
	Persistent    = "persistent"
	NonPersistent = "non-persistent"
)

// DeadLetterSubscription is the subscription that retains the messages of a dead letter topic.
const DeadLetterSubscription = "wayside.dlq"

// RejectedTopic is the local name of a topic for the messages that a component of the broker rejects.
// Unless its namespace has a retention policy, it retains 1 MiB.
const RejectedTopic = "wayside.rejected"

const partitionSuffix = "-partition-"

// maxTopicName bounds the full name in bytes, so that it fits in a bucket key.
const maxTopicName = 2048

// ParseTopicName parses a name of the form "domain://tenant/namespace/local",
// "tenant/namespace/local" or "local". It rejects Pulsar's legacy form with a cluster. The error
// wraps ErrInvalidTopicName.
func ParseTopicName(s string) (TopicName, error) {
	if len(s) > maxTopicName {
		return TopicName{}, fmt.Errorf("%w: %d bytes long, but the maximum is %d",
			ErrInvalidTopicName, len(s), maxTopicName)
	}

	domain, rest, full := strings.Cut(s, "://")
	if !full {
		domain = Persistent
		rest = s
	}

	parts := strings.Split(rest, "/")
	if !full && len(parts) == 1 {
		parts = []string{"public", "default", parts[0]}
	}

	if len(parts) != 3 {
		return TopicName{}, fmt.Errorf("%w: %q is not domain://tenant/namespace/topic", ErrInvalidTopicName, s)
	}

	return NewTopicName(domain, parts[0], parts[1], parts[2])
}

// NewTopicName validates the parts of a name and combines them. The result round-trips through
// String and ParseTopicName. The error wraps ErrInvalidTopicName.
func NewTopicName(domain, tenant, namespace, local string) (TopicName, error) {
	switch {
	case domain != Persistent && domain != NonPersistent:
		return TopicName{}, fmt.Errorf("%w: unknown domain %q", ErrInvalidTopicName, domain)
	case !ValidPart(tenant) || !ValidPart(namespace):
		return TopicName{},
			fmt.Errorf("%w: tenant %q and namespace %q may contain only _-=:. as well as letters and digits",
				ErrInvalidTopicName, tenant, namespace)
	case strings.TrimSpace(local) == "":
		return TopicName{}, fmt.Errorf("%w: empty topic in %s/%s", ErrInvalidTopicName, tenant, namespace)
	case strings.Contains(local, "/"):
		return TopicName{}, fmt.Errorf("%w: topic %q contains a slash", ErrInvalidTopicName, local)
	case !utf8.ValidString(local): // JSON and metric labels require UTF-8
		return TopicName{}, fmt.Errorf("%w: topic %q is not UTF-8", ErrInvalidTopicName, local)
	}

	t := TopicName{domain, tenant, namespace, local}
	if n := len(t.String()); n > maxTopicName {
		return TopicName{}, fmt.Errorf("%w: %d bytes long, but the maximum is %d", ErrInvalidTopicName, n, maxTopicName)
	}

	return t, nil
}

// ValidPart reports whether s is a valid tenant or namespace name.
func ValidPart(s string) bool {
	for _, r := range s {
		isLower := r >= 'a' && r <= 'z'
		isUpper := r >= 'A' && r <= 'Z'
		isDigit := r >= '0' && r <= '9'
		isAlphanumeric := isLower || isUpper || isDigit
		if !isAlphanumeric && !strings.ContainsRune("_-=:.", r) {
			return false
		}
	}

	return s != ""
}

// String returns the fully qualified name.
func (t TopicName) String() string {
	return t.Domain + "://" + t.Tenant + "/" + t.Namespace + "/" + t.Local
}

// LikePartition reports whether the local name contains "-partition-", even without a valid index.
func (t TopicName) LikePartition() bool { return strings.Contains(t.Local, partitionSuffix) }

// Compare orders names as their strings are ordered, without allocating.
func (t TopicName) Compare(o TopicName) int {
	return cmp.Or(
		strings.Compare(t.Domain, o.Domain), // no domain is a prefix of another
		compareParts(t.Tenant, o.Tenant), compareParts(t.Namespace, o.Namespace),
		strings.Compare(t.Local, o.Local),
	)
}

// compareParts compares a+"/" with b+"/". The slash matters because some valid characters sort
// before it.
func compareParts(a, b string) int {
	n := min(len(a), len(b))
	switch {
	case a[:n] != b[:n] || len(a) == len(b):
		return strings.Compare(a, b)
	case len(a) < len(b):
		return cmp.Compare('/', b[n])
	}

	return cmp.Compare(a[n], '/')
}

// NamespaceName returns "tenant/namespace".
func (t TopicName) NamespaceName() string { return t.Tenant + "/" + t.Namespace }

// IsPersistent reports whether messages of the topic are stored.
func (t TopicName) IsPersistent() bool { return t.Domain == Persistent || t.IsRouteQueue() }

// Partition returns the base name and index of a partition, or t and -1 for any other topic. The
// index must be decimal without leading zeros.
func (t TopicName) Partition() (base TopicName, index int) {
	i := strings.LastIndex(t.Local, partitionSuffix)
	if i <= 0 || t.IsRouteQueue() {
		return t, -1
	}

	digits := t.Local[i+len(partitionSuffix):]
	n, err := strconv.ParseInt(digits, 10, 32) // message IDs have a 32-bit partition index
	if err != nil || n < 0 || strconv.FormatInt(n, 10) != digits {
		return t, -1
	}

	base = t
	base.Local = t.Local[:i]

	return base, int(n)
}

// WithPartition returns the name of partition i of t.
func (t TopicName) WithPartition(i int) TopicName {
	t.Local += partitionSuffix + strconv.Itoa(i)
	return t
}

// IsCoordinator reports whether t is the topic that clients look up to find the transaction
// coordinator, or a partition of it. That topic has one partition and exists only for lookups.
func (t TopicName) IsCoordinator() bool {
	base, _ := t.Partition()
	return base.NamespaceName() == "pulsar/system" && base.Local == "transaction_coordinator_assign"
}

// compactedDomain is the domain of compacted ledgers. ParseTopicName rejects it, so clients cannot
// name them.
const compactedDomain = "compacted"

// IsCompactedLog reports whether t names a compacted ledger instead of a topic.
func (t TopicName) IsCompactedLog() bool { return t.Domain == compactedDomain }

// CompactedLogName returns one of the two names of the topic's compacted ledger. side is 0 or 1.
func (t TopicName) CompactedLogName(side int) TopicName {
	t.Domain = compactedDomain
	t.Local = fmt.Sprintf("%s/%d", t.Local, side)
	return t
}

// hiddenDomain is the domain of hidden logs. ParseTopicName rejects it, so clients cannot name them.
// The tenant is the kind of log.
const (
	hiddenDomain = "hidden"
	queueTenant  = "queue"
	tableTenant  = "table"
)

// IsHidden reports whether t names a hidden log: a queue or a table that a front end opens directly
// on the Store. It is not a topic, so listings, routes and policies ignore it, and only its owner
// trims or deletes it.
func (t TopicName) IsHidden() bool { return t.Domain == hiddenDomain }

// QueueLogName returns the name of a hidden log that is read through a cursor. Its backlog counts
// toward the store's quota, and the store may reclaim its acknowledged entries. owner must satisfy
// ValidPart. id must be UTF-8 and at most 1 KiB; it appears in logs and damage reports.
func QueueLogName(owner, id string) TopicName { return TopicName{hiddenDomain, queueTenant, owner, id} }

// QueueID returns the id that QueueLogName was given, or false if t is not a queue of owner.
func (t TopicName) QueueID(owner string) (id string, ok bool) {
	if t != QueueLogName(owner, t.Local) {
		return "", false
	}

	return t.Local, true
}

// TableLogName returns the name of a hidden log that has no cursor. Only Log.Trim removes its
// entries, even on a full disk. name has the limits of a queue's id.
func TableLogName(name string) TopicName {
	return TopicName{hiddenDomain, tableTenant, "default", name}
}

// IsTable reports whether t is a result of TableLogName.
func (t TopicName) IsTable() bool { return t.IsHidden() && t.Tenant == tableTenant }

// routeDomain is the domain of the queues of MQTT routes. ParseTopicName rejects it, so clients cannot name them.
const routeDomain = "route"

// RouteQueue returns the name of a topic for copies of the messages of t that wait for the cloud. It has the schemas,
// the time to live and the backlog quotas of t, and is in no listing. id must be UTF-8 and at most 1 KiB.
func (t TopicName) RouteQueue(id string) TopicName {
	return TopicName{routeDomain, t.Tenant, t.Namespace, t.Local + "/" + id}
}

// IsRouteQueue reports whether t is a result of RouteQueue.
func (t TopicName) IsRouteQueue() bool { return t.Domain == routeDomain }

// Source returns the topic that a route's queue has its messages from, or t for any other topic.
func (t TopicName) Source() TopicName {
	if t.IsRouteQueue() {
		t.Domain = Persistent
		t.Local, _, _ = strings.Cut(t.Local, "/")
	}

	return t
}

// RouteQueueID returns the id that RouteQueue was given, or "" for any other topic.
func (t TopicName) RouteQueueID() string {
	if !t.IsRouteQueue() {
		return ""
	}

	_, id, _ := strings.Cut(t.Local, "/")

	return id
}

// ParseStoredName is like ParseTopicName, but also accepts the name of a route's queue. It is not for input from
// clients.
func ParseStoredName(s string) (TopicName, error) {
	rest, isQueue := strings.CutPrefix(s, routeDomain+"://")
	if parts := strings.SplitN(rest, "/", 3); isQueue && len(parts) == 3 {
		return TopicName{routeDomain, parts[0], parts[1], parts[2]}, nil
	}

	return ParseTopicName(s)
}

// IsTopic reports whether t names a topic, as opposed to a compacted ledger or a hidden log.
func (t TopicName) IsTopic() bool { return !t.IsCompactedLog() && !t.IsHidden() }
