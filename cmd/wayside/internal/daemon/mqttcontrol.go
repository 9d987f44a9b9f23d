package daemon

import (
	"cmp"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"wayside/edge"
	"wayside/edge/admin/rest"
	"wayside/edge/frontend/mqtt"
	mqttapi "wayside/edge/frontend/mqtt/api"
)

const (
	// statusSessions is the number of sessions that the status lists.
	statusSessions = 5
	// defaultSessionPage is the number of sessions in a response, unless the request asks for another.
	defaultSessionPage = 20
	// maxPageIDBytes ends a page early. Client IDs can have 64 KiB each, and are never truncated
	// because a deletion needs them.
	maxPageIDBytes = 64 << 10
	// maxListedFilter is the length in bytes at which a listed topic filter is truncated.
	maxListedFilter = 128
)

// mqttStatus returns the MQTT section of the status, or nil if MQTT is off.
func (s *server) mqttStatus() *mqttapi.Status {
	server := s.mqttServer.Load()
	if server == nil {
		return nil
	}
	return &mqttapi.Status{Stats: server.Stats(), Largest: pageOfSessions(server.LargestSessions(statusSessions), "", true, 0, statusSessions).Sessions}
}

// mqttRoutes returns the admin endpoints below mqttapi.SessionsPath.
func (s *server) mqttRoutes() []rest.Route {
	return []rest.Route{
		{Pattern: "GET " + mqttapi.SessionsPath, Permission: rest.Superuser, Handler: s.listSessions},
		{Pattern: "POST " + mqttapi.DeleteSessionPath, Permission: rest.Superuser, Handler: s.deleteSession},
	}
}

// mqttOffAdvice says how to reach the stored sessions while there is no MQTT listener.
const mqttOffAdvice = "MQTT is off: set listen.mqtt and restart the broker, or delete all sessions with wayside mqtt delete --match '*'"

func (s *server) listSessions(r *http.Request) (any, error) {
	server := s.mqttServer.Load()
	if server == nil {
		return nil, conflict(mqttOffAdvice)
	}
	params := r.URL.Query()
	from, err := strconv.Atoi(cmp.Or(params.Get("from"), "0"))
	if err != nil || from < 0 {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Parameter from must be a non-negative integer")
	}
	n, err := strconv.Atoi(cmp.Or(params.Get("n"), strconv.Itoa(defaultSessionPage)))
	if err != nil || n < 1 || n > mqttapi.MaxSessionPage {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Parameter n must be an integer from 1 to %d", mqttapi.MaxSessionPage)
	}
	order := cmp.Or(params.Get("sort"), "id")
	if order != "id" && order != "backlog" {
		return nil, rest.Errorf(http.StatusPreconditionFailed, "Parameter sort must be id or backlog")
	}
	return pageOfSessions(server.Sessions(), params.Get("search"), order == "backlog", from, n), nil
}

// pageOfSessions returns up to n of the sessions whose client ID contains search, starting at index
// from. It modifies all.
func pageOfSessions(all []mqttapi.Session, search string, byBacklog bool, from, n int) mqttapi.SessionPage {
	if search = strings.ToLower(search); search != "" {
		all = slices.DeleteFunc(all, func(s mqttapi.Session) bool { return !strings.Contains(strings.ToLower(s.ClientID), search) })
	}
	slices.SortFunc(all, func(a, b mqttapi.Session) int {
		if byBacklog && a.Backlog != b.Backlog {
			return cmp.Compare(b.Backlog, a.Backlog)
		}
		return strings.Compare(a.ClientID, b.ClientID)
	})
	page := mqttapi.SessionPage{Total: len(all), From: min(from, len(all)), Sessions: []mqttapi.Session{}}
	idBytes := 0
	for _, s := range all[page.From:] {
		if len(page.Sessions) == n || idBytes >= maxPageIDBytes {
			break
		}
		idBytes += len(s.ClientID)
		filters := make([]string, len(s.Filters))
		for i, f := range s.Filters {
			filters[i] = truncate(f, maxListedFilter)
		}
		s.Filters = filters
		page.Sessions = append(page.Sessions, s)
	}
	return page
}

// deleteSession answers 409 for an unknown client ID, because the CLI takes 404 for a missing
// endpoint.
func (s *server) deleteSession(r *http.Request) (any, error) {
	var req mqttapi.DeleteRequest
	if err := rest.DecodeStrict(r, &req, "clientId", "match", "role", "offlineSeconds", "dryRun"); err != nil {
		return nil, err
	}
	server := s.mqttServer.Load()
	switch selects := req.Selection != (mqttapi.Selection{}); {
	case selects == (req.ClientID != ""), req.DryRun && !selects:
		return nil, rest.Errorf(http.StatusPreconditionFailed, `Body needs "clientId" alone, or else "match", "role" or "offlineSeconds"`)
	case req.OfflineSeconds < 0:
		return nil, rest.Errorf(http.StatusPreconditionFailed, `"offlineSeconds" must not be negative`)
	case server == nil && req.Selection == mqttapi.Selection{Match: "*"}:
		s.storedSessionsMu.Lock()
		defer s.storedSessionsMu.Unlock()
		return mqtt.DeleteStoredSessions(r.Context(), s.broker, s.store, req.DryRun)
	case server == nil:
		return nil, conflict(mqttOffAdvice)
	case selects:
		return server.DeleteSessions(req.Selection, req.DryRun)
	}
	err := server.DeleteSession(req.ClientID)
	if errors.Is(err, edge.ErrSubscriptionNotFound) {
		return nil, conflict("no MQTT session has this client ID; list them with wayside mqtt sessions")
	}
	return nil, err
}
