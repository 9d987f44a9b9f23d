package adminclient

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/exit"
	"wayside/edge/admin"
	"wayside/uplink/api"
)

const (
	// StatusTimeout bounds a request that only reads state.
	StatusTimeout = 10 * time.Second
	// uplinkTimeout bounds a control request. It is a little above the broker's own limit.
	uplinkTimeout = 35 * time.Second
	// maxStatus bounds a response in bytes. A status with a hundred topics takes a tenth of it.
	maxStatus = 4 << 20
)

// AdminClient sends requests to the admin API of a broker. Its errors are of type *exit.Error.
type AdminClient struct {
	URL         string // base URL of the admin listener
	credentials Proof
}

// NewAdminClient returns a client for the admin listener at url, which may be a bare HOST:PORT.
func NewAdminClient(url string, credentials Proof) *AdminClient {
	if !strings.Contains(url, "://") {
		url = "http://" + url
	}
	return &AdminClient{URL: url, credentials: credentials}
}

// Do sends one request and returns the status code and the body. Statuses 401 and 403 are errors.
func (c *AdminClient) Do(ctx context.Context, method, path string, body io.Reader) (status int, raw []byte, err error) {
	request, err := http.NewRequestWithContext(ctx, method, c.URL, body)
	if err != nil || request.URL.Host == "" || !strings.HasPrefix(request.URL.Scheme, "http") {
		return 0, nil, exit.Failed(exit.ExitUsage, "wrong usage", "--admin "+c.URL, "write http://HOST:PORT")
	}
	path, query, _ := strings.Cut(path, "?")
	request.URL.Path, request.URL.RawQuery = strings.TrimSuffix(request.URL.Path, "/")+path, query
	token, err := c.credentials.Read()
	if err != nil {
		return 0, nil, err
	}
	if token != "" {
		request.Header.Set("Authorization", "Bearer "+token)
	}
	trust, err := c.credentials.trust()
	if err != nil {
		return 0, nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: trust}
	response, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return 0, nil, exit.Failed(exit.ExitUnreachable, "broker not reachable", c.URL, fmt.Sprintf("%v; is it running, and is this its listen.admin?", exit.RootCause(err)))
	}
	defer response.Body.Close()
	raw, err = io.ReadAll(io.LimitReader(response.Body, maxStatus+1))
	if err == nil && len(raw) > maxStatus {
		err = errors.New("the answer is too long")
	}
	if err != nil {
		return 0, nil, exit.Failed(exit.ExitUnreachable, "no status of a Wayside", c.URL, err.Error())
	}
	if response.StatusCode == http.StatusUnauthorized || response.StatusCode == http.StatusForbidden {
		return 0, nil, exit.Failed(exit.ExitFailed, "not let in by the broker", c.URL, fmt.Sprintf("it said %s; name a file with a superuser's token by --token-file", response.Status))
	}
	return response.StatusCode, raw, nil
}

// Status returns the broker's status document as JSON.
func (c *AdminClient) Status(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, StatusTimeout)
	defer cancel()
	status, raw, err := c.Do(ctx, http.MethodGet, admin.StatusPath, nil)
	if err == nil && status != http.StatusOK {
		err = noWayside(c.URL, status)
	}
	return raw, err
}

// Call sends a control request and decodes the response into answer, unless answer is nil. If the
// broker rejects the request, the error has one line for each line of its reason.
func (c *AdminClient) Call(ctx context.Context, method, path string, body []byte, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, uplinkTimeout)
	defer cancel()
	status, raw, err := c.Do(ctx, method, path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if status != http.StatusOK && status != http.StatusNoContent {
		var refusal struct{ Reason string }
		if json.Unmarshal(raw, &refusal) != nil || refusal.Reason == "" || status == http.StatusNotFound {
			return noWayside(c.URL, status)
		}
		no := &exit.Fault{Code: exit.ExitFailed}
		if status == http.StatusUnprocessableEntity { // a configuration
			no.Code = exit.ExitUsage
		}
		for line := range strings.Lines(refusal.Reason) {
			no.Lines = append(no.Lines, "refused by the broker: "+c.URL+": "+strings.TrimSpace(line))
		}
		return no
	}
	if answer == nil {
		return nil
	}
	if err := json.Unmarshal(raw, answer); err != nil {
		return exit.Failed(exit.ExitUnreachable, "no answer of a Wayside", c.URL, err.Error())
	}
	return nil
}

// Backup starts (POST), polls (GET) or cancels (DELETE) a backup and returns its status.
func (c *AdminClient) Backup(ctx context.Context, method string, body []byte) (s admin.BackupStatus, err error) {
	ctx, cancel := context.WithTimeout(ctx, StatusTimeout)
	defer cancel()
	status, raw, err := c.Do(ctx, method, admin.BackupPath, bytes.NewReader(body))
	if err != nil {
		return s, err
	}
	if status != http.StatusOK {
		var refusal struct{ Reason string }
		if json.Unmarshal(raw, &refusal) != nil || refusal.Reason == "" || status == http.StatusNotFound {
			return s, noWayside(c.URL, status)
		}
		return s, exit.Failed(exit.ExitFailed, "the broker makes no backup", c.URL, refusal.Reason)
	}
	if err := json.Unmarshal(raw, &s); err != nil {
		return s, exit.Failed(exit.ExitUnreachable, "no status of a Wayside", c.URL, err.Error())
	}
	return s, nil
}

// GetUplink calls a GET endpoint of the uplink API. path is relative to that API.
func (c *AdminClient) GetUplink(ctx context.Context, path string, answer any) error {
	return c.Call(ctx, http.MethodGet, api.Path+"/"+path, nil, answer)
}

// PostUplink calls a POST endpoint of the uplink API with request as the JSON body.
func (c *AdminClient) PostUplink(ctx context.Context, path string, request, answer any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return exit.Failed(exit.ExitFailed, "cannot ask the broker", c.URL, err.Error())
	}
	return c.Call(ctx, http.MethodPost, api.Path+"/"+path, body, answer)
}

func noWayside(url string, status int) error {
	return exit.Failed(exit.ExitUnreachable, "no Wayside answers", url, fmt.Sprintf("it said %d %s", status, http.StatusText(status)))
}
