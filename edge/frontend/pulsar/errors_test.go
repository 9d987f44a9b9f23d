package pulsar

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"wayside/edge"
	"wayside/wire/pulsarpb"
)

func TestMapError(t *testing.T) {
	for _, test := range []struct {
		err  error
		code pulsarpb.ServerError
		text string
	}{
		{
			fmt.Errorf("open: %w: %q is odd", edge.ErrInvalidTopicName, "x"),
			pulsarpb.ServerError_InvalidTopicName,
			`Invalid topic name: "x" is odd`,
		},
		{
			fmt.Errorf("%w: Topic not found t", edge.ErrTopicNotFound),
			pulsarpb.ServerError_TopicNotFound,
			"Topic not found t",
		},
		{
			fmt.Errorf("%w: on t", edge.WithHint(edge.ErrQuotaHold, "It is full")),
			pulsarpb.ServerError_ProducerBlockedQuotaExceededError,
			"It is full",
		},
		{edge.ErrTopicNotFound, pulsarpb.ServerError_TopicNotFound, "Topic not found"},
		{
			&edge.InUseError{Err: edge.ErrProducerBusy, Resource: "It is taken"},
			pulsarpb.ServerError_ProducerBusy,
			"It is taken",
		},
		{
			fmt.Errorf("add: %w", &edge.InUseError{Err: edge.ErrHashRangeConflict, Resource: "Range conflict"}),
			pulsarpb.ServerError_ConsumerAssignError,
			"Range conflict",
		},
		{
			fmt.Errorf("%w: write /var/lib/x: input/output error", edge.ErrStorage),
			pulsarpb.ServerError_PersistenceError,
			"The broker cannot write to its storage",
		},
		{fmt.Errorf("seek: %w", context.Canceled), pulsarpb.ServerError_ServiceNotReady, "The request was canceled"},
		{errors.New("surprise in /var/lib"), pulsarpb.ServerError_UnknownError, "Internal broker error"},
		// Messages never contain the name of another error, which the Go client searches for.
		{
			fmt.Errorf("%w: Topic not found TopicTerminatedError", edge.ErrTopicNotFound),
			pulsarpb.ServerError_TopicNotFound,
			"Topic not found",
		},
		{
			fmt.Errorf("%w: subscription ProducerFenced", edge.ErrNotAllowed),
			pulsarpb.ServerError_NotAllowedError,
			"Not allowed",
		},
	} {
		code, text := mapError(test.err)
		if code != test.code || text != test.text {
			t.Errorf("mapError(%v) = %s, %q; want %s, %q", test.err, code, text, test.code, test.text)
		}
	}
}

func TestErrorMessagesNameNoOtherError(t *testing.T) {
	for _, f := range errorMappings {
		if misleading(f.code, f.text) {
			t.Errorf("%q names another error", f.text)
		}

		if f.text == "" || strings.ContainsAny(f.text, "\n") {
			t.Errorf("%v has no single-line message", f.err)
		}
	}
}

func TestMapLookupErrorAvoidsFatalCodes(t *testing.T) {
	for _, f := range errorMappings {
		code, text := mapLookupError(f.err)
		if code == pulsarpb.ServerError_ServiceNotReady || code == pulsarpb.ServerError_TooManyRequests || text == "" {
			t.Errorf("%v in a lookup: %s %q", f.err, code, text)
		}
	}
}

func TestTruncate(t *testing.T) {
	for _, text := range []string{
		strings.Repeat("a", maxDetail+1),
		strings.Repeat("ä", maxDetail),
		"a" + strings.Repeat("ä", maxDetail),
	} {
		got := truncate(text)
		if len(got) > maxDetail+len("…") || len(got) < maxDetail ||
			!strings.HasPrefix(text, strings.TrimSuffix(got, "…")) {
			t.Errorf("truncate(%q) = %q", text, got)
		}
	}

	if got := truncate("short"); got != "short" {
		t.Errorf("truncate(short) = %q", got)
	}
}

// The Go client searches whole messages for these words, and messages can contain names chosen by
// clients.
func TestClientNamesCannotInjectErrorNames(t *testing.T) {
	r := serve(t)
	c := r.connect()
	for _, word := range []string{
		"TopicNotFound", "TopicTerminatedError", "ProducerBlockedQuotaExceededException", "ProducerFenced",
	} {
		p := producerCmd("names", 1, 1)
		p.ProducerName = &word
		c.send(p)
		c.expect("PRODUCER_SUCCESS *")
		p.ProducerId = num(2)
		p.RequestId = num(2)
		m := c.roundTrip(p).GetError()
		if m.GetError() != pulsarpb.ServerError_ProducerBusy || strings.Contains(m.GetMessage(), word) ||
			m.GetMessage() == "" {
			t.Errorf("%v", m)
		}

		c.send(closeProducerCmd(1, 3))
		c.expect("SUCCESS *")
	}

	for _, f := range errorMappings {
		if misleading(f.code, f.text) {
			t.Errorf("%q names another error", f.text)
		}
	}
}
