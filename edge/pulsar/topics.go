package pulsar

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash/crc32"
	"iter"
	"regexp"
	"regexp/syntax"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"wayside/edge"
	"wayside/edge/memory"
	"wayside/wire/pulsarpb"
)

// topicListHandler handles the commands that list and watch a namespace's topics. Its state
// belongs to the reader goroutine.
type topicListHandler struct {
	s       *session
	watches map[uint64]*topicWatch // by watcher ID; nil until first used
}

// maxPattern is Pulsar's limit for the length of a topics pattern, in characters.
const maxPattern = 50

// maxPatternCost limits patternCost. Counted repetition and Unicode classes can
// expand 50 characters to megabytes of program that take seconds per name.
const maxPatternCost = 256

// handleGetTopics handles GET_TOPICS_OF_NAMESPACE (protocol version 13; pattern and hash since 20).
//
// The response lists full topic names, with each partition separately. An unknown namespace has no
// topics. A pattern must match the whole name without scheme and partition suffix. If the request
// has the current topics_hash, the response has changed=false and no names.
//
// Deviations: a pattern that Go's regexp package does not support is ignored, and the response has
// filtered=false. An invalid namespace name yields MetadataError, whereas Pulsar closes the
// connection.
func (h *topicListHandler) handleGetTopics(c *pulsarpb.BaseCommand) error {
	m := c.GetGetTopicsOfNamespace()
	if err := h.authorizeList("GetTopicsOfNamespace", m.GetNamespace()); err != nil {
		h.s.failRequest(operation{name: "topic list", key: "namespace", value: m.GetNamespace()}, m.GetRequestId(), err)
		return nil
	}
	pattern, filtered := compilePattern(m.GetTopicsPattern())
	// Build one list at a time, so that waiting requests hold no memory.
	if err := h.s.reader.pause(func() error { return h.s.srv.listLock.acquire(h.s.ctx) }); err != nil {
		return err
	}
	defer h.s.srv.listLock.release()
	names := filterTopics(h.s.srv.broker.Names(m.GetNamespace()), m.GetMode(), pattern)
	hash := topicsHash(fullNames(names))
	changed := m.TopicsHash == nil || m.GetTopicsHash() != hash
	if !changed {
		names = nil
	}
	lease, err := h.acquireListMemory(names)
	if err != nil {
		return h.failList(m.GetNamespace(), m.GetRequestId(), err)
	}
	h.s.out.replyLarge(&pulsarpb.CommandGetTopicsOfNamespaceResponse{
		RequestId: m.RequestId, Topics: slices.Collect(fullNames(names)), Filtered: &filtered, TopicsHash: &hash, Changed: proto.Bool(changed),
	}, lease)
	return nil
}

// authorizeList validates a "tenant/namespace" name and checks that the client may list it.
func (h *topicListHandler) authorizeList(action, ns string) error {
	tenant, namespace, ok := strings.Cut(ns, "/")
	if !ok || !edge.ValidPart(tenant) || !edge.ValidPart(namespace) {
		return fmt.Errorf("%w: Invalid namespace %.*q", edge.ErrBadRequest, maxDetail, ns)
	}
	return h.s.srv.broker.Authorizer().AllowNamespace(h.s.auth.role, action, tenant, ns)
}

// acquireListMemory leases memory for a response with these names, once for the strings and once
// for the frame. It returns edge.ErrLimit if the frame would be so large that clients close the
// connection.
func (h *topicListHandler) acquireListMemory(names []edge.TopicName) (memory.Lease, error) {
	size := listBytes(names)
	if size > h.s.srv.opts.MaxMessageSize {
		return memory.Lease{}, fmt.Errorf("%w: the names of %d topics exceed %d bytes", edge.ErrLimit, len(names), h.s.srv.opts.MaxMessageSize)
	}
	return h.s.reader.acquireReplyMemory(2 * size)
}

// failList responds to edge.ErrLimit from acquireListMemory. Other errors are returned and end the
// session.
func (h *topicListHandler) failList(namespace string, request uint64, err error) error {
	if !errors.Is(err, edge.ErrLimit) {
		return err
	}
	h.s.failRequest(operation{name: "topic list", key: "namespace", value: namespace}, request, err)
	return nil
}

// listBytes returns an upper estimate of the encoded size of names.
func listBytes(names []edge.TopicName) int {
	const overhead = len("://") + len("//") + 4 // with the field's tag and length
	size := 0
	for _, n := range names {
		size += len(n.Domain) + len(n.Tenant) + len(n.Namespace) + len(n.Local) + overhead
	}
	return size
}

// compilePattern compiles a topics pattern. ok is false if the list must not be filtered.
func compilePattern(pattern string) (re *regexp.Regexp, ok bool) {
	if pattern == "" || utf8.RuneCountInString(pattern) > maxPattern {
		return nil, false
	}
	re, err := compileAnchored(withoutScheme(pattern))
	return re, err == nil
}

// compileAnchored compiles a pattern that must match the whole name.
func compileAnchored(pattern string) (*regexp.Regexp, error) {
	parsed, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return nil, err
	}
	if cost := patternCost(parsed); cost > maxPatternCost {
		return nil, fmt.Errorf("pattern expands to %d elements, limit is %d", cost, maxPatternCost)
	}
	return regexp.Compile(`^(?:` + pattern + `)$`)
}

// patternCost counts the operators, characters and character ranges of re with
// all repetitions expanded. The compiled size and the matching time per byte are
// proportional to it.
func patternCost(re *syntax.Regexp) int {
	cost := len(re.Rune)
	if re.Op == syntax.OpCharClass {
		cost /= 2
	}
	for _, sub := range re.Sub {
		cost += patternCost(sub)
	}
	if re.Op == syntax.OpRepeat {
		cost *= max(re.Min, re.Max, 1) // the parser limits nested counts to a product of 1,000
	}
	return cost + 1
}

// withoutScheme removes a leading "^" and the scheme from pattern.
func withoutScheme(pattern string) string {
	pattern = strings.TrimPrefix(pattern, "^") // compileAnchored anchors it again
	if _, after, scheme := strings.Cut(pattern, "://"); scheme {
		return after
	}
	return pattern
}

// filterTopics filters names in place by mode and, if it is not nil, by pattern.
func filterTopics(all []edge.TopicName, mode pulsarpb.CommandGetTopicsOfNamespace_Mode, pattern *regexp.Regexp) []edge.TopicName {
	return slices.DeleteFunc(all, func(n edge.TopicName) bool {
		if mode == pulsarpb.CommandGetTopicsOfNamespace_PERSISTENT && !n.IsPersistent() ||
			mode == pulsarpb.CommandGetTopicsOfNamespace_NON_PERSISTENT && n.IsPersistent() {
			return true
		}
		base, _ := n.Partition()
		return pattern != nil && !pattern.MatchString(base.NamespaceName()+"/"+base.Local)
	})
}

// fullNames yields the full name of each topic.
func fullNames(names []edge.TopicName) iter.Seq[string] {
	return func(yield func(string) bool) {
		for _, n := range names {
			if !yield(n.String()) {
				return
			}
		}
	}
}

// topicsHash computes Pulsar's topics_hash of sorted names: the CRC-32C of the names joined by
// commas, as little-endian hex.
func topicsHash(names iter.Seq[string]) string {
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	first := true
	for n := range names {
		if !first {
			sum.Write([]byte{','})
		}
		first = false
		sum.Write([]byte(n))
	}
	return hex.EncodeToString(binary.LittleEndian.AppendUint32(nil, sum.Sum32()))
}

// semaphore is a counting semaphore whose capacity is that of the channel.
type semaphore chan struct{}

func (t semaphore) acquire(ctx context.Context) error {
	select {
	case t <- struct{}{}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (t semaphore) release() { <-t }
