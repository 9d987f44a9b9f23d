package adminclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"net/url"
	"strings"

	"wayside/cmd/wayside/internal/exit"
)

// Rejection is the broker's answer to a request that it did not perform.
type Rejection struct {
	Status int    `json:"-"` // the HTTP status code
	Reason string `json:"reason"`
}

func (r *Rejection) Error() string { return r.Reason }

// Rejected reports whether err is the result of a Request that was answered with status.
func Rejected(err error, status int) bool {
	r, ok := errors.AsType[*Rejection](err)
	return ok && r.Status == status
}

// Request calls an endpoint of Pulsar's admin API. It sends body as JSON unless it is nil, and
// decodes the response into result unless that is nil. Unlike Call, it takes status 404 for a
// missing object. If the broker rejects the request, the error wraps a *Rejection.
func (c *Client) Request(ctx context.Context, method, path string, body, result any) (err error) {
	var data []byte
	if body != nil {
		if data, err = json.Marshal(body); err != nil {
			return exit.New(exit.Failure, "cannot encode the request", c.URL, err.Error())
		}
	}

	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()

	status, raw, err := c.Do(ctx, method, path, bytes.NewReader(data))
	if err != nil {
		return err
	}

	if status != http.StatusOK && status != http.StatusNoContent {
		rejection := &Rejection{Status: status}
		if json.Unmarshal(raw, rejection) != nil || rejection.Reason == "" {
			return unexpectedStatus(c.URL, status)
		}

		rejected := exit.New(exit.Failure, "request rejected", c.URL, rejection.Reason)
		rejected.Cause = rejection

		return rejected
	}

	if result == nil {
		return nil
	}

	if err := json.Unmarshal(raw, result); err != nil {
		return exit.New(exit.Unreachable, "invalid response", c.URL, err.Error())
	}

	return nil
}

// Segment encodes a name as one segment of a path. It also encodes dots, because the server would
// redirect a request for the subscription ".." to its topic.
func Segment(name string) string { return strings.ReplaceAll(url.PathEscape(name), ".", "%2E") }
