package websocket_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"wayside/edge"
	"wayside/edge/admin"
	"wayside/edge/admin/admintest"
	"wayside/edge/admin/console"
	"wayside/edge/broker"
	"wayside/edge/catalog"
	wsapi "wayside/edge/frontend/websocket"
)

func TestHandshakeErrors(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.consumer("")
		s.producer("producerName=p")
		producer := "producer/" + topicPath + "?"
		consumer := "consumer/" + topicPath + "/s?"
		reader := "reader/" + topicPath + "?"
		for path, want := range map[string]int{
			producer + "producerName=p":              409,
			producer + "hashingScheme=x":             400,
			producer + "initialSequenceId=x":         400,
			producer + "producerName=%zz":            400,
			producer + "encryptionKeys=k":            501,
			consumer:                                 409,
			consumer + "subscriptionType=Shared":     409,
			consumer + "subscriptionType=shared":     400,
			consumer + "ackTimeoutMillis=999":        400,
			consumer + "deadLetterTopic=d":           400,
			consumer + "cryptoFailureAction=CONSUME": 501,
			reader + "messageId=x":                   400,
			reader + "receiverQueueSize=-1":          400,
			"reader/persistent/public/missing/t":     404,
		} {
			if _, got := s.tryDial(path); got != want {
				t.Errorf("%s: status %d, want %d", path, got, want)
			}
		}

		admintest.MustDo(t, s.Server, "GET", "/ws/v2/"+reader, "", http.StatusUpgradeRequired)
	})
}

func TestMalformedInputClosesConnection(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		for _, c := range []struct {
			dial func(string) *client
			typ  websocket.MessageType
			text string
			want websocket.StatusCode
		}{
			{s.producer, websocket.MessageBinary, "{}", 1003},
			{s.producer, websocket.MessageText, "\xff", 1007},
			{s.producer, websocket.MessageText, strings.Repeat(" ", 1<<20+1), 1009},
			{s.consumer, websocket.MessageText, strings.Repeat(" ", 3000), 1009},
			{s.consumer, websocket.MessageText, "{", 1007},
			{s.consumer, websocket.MessageText, "{}", 1007},
			{s.consumer, websocket.MessageText, `{"type":"permit"}`, 1007},
			{s.consumer, websocket.MessageText, `{"messageId":"CAEQACBkMAE="}`, 1007}, // index 100 in a batch of 1
		} {
			client := c.dial("")
			client.ws.Write(t.Context(), c.typ, []byte(c.text))
			client.expectClose(c.want)
		}
	})
}

func TestInvalidFrameIsAProtocolError(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		p := s.producer("")
		p.socket.Write([]byte("\x81\xff" + strings.Repeat("\xff", 8))) // a negative length
		p.expectClose(websocket.StatusProtocolError)
	})
}

func TestDeadClientLosesExclusiveSubscription(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.dialSilent("consumer/" + topicPath + "/s")
		s.consumer("")
	})
}

func TestConnectionsAreChargedAndRefusedWithoutMemory(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.topic()
		before := s.Broker.Memory().Objects().Used()
		var all []*client
		for {
			c, status := s.tryDial("producer/" + topicPath)
			if c == nil {
				if status != http.StatusServiceUnavailable || len(all) == 0 {
					t.Fatalf("status %d after %d connections", status, len(all))
				}

				break
			}

			all = append(all, c)
		}

		for _, c := range all {
			c.ws.CloseNow()
		}

		synctest.Wait()
		if after := s.Broker.Memory().Objects().Used(); after != before || len(all) > 30 {
			t.Errorf("%d connections have left %d bytes charged", len(all), after-before)
		}
	}, smallMemory)
}

// tokens accepts "ROLE-secret" until it expires.
type tokens struct{ expires time.Time }

func (a tokens) Authenticate(_ context.Context, c edge.Credentials) (edge.Identity, error) {
	role, ok := strings.CutSuffix(string(c.Data), "-secret")
	identity := edge.Identity{Role: role, Method: c.Method, Expires: a.expires}
	if !ok || !a.Validator()(identity) {
		return edge.Identity{}, errors.New("invalid token")
	}

	return identity, nil
}

func (tokens) Validator() edge.Validator {
	return func(id edge.Identity) bool { return time.Now().Before(id.Expires) }
}

func withTokens(o *admin.Options, b *broker.Options) {
	o.Authenticator = tokens{time.Now().Add(time.Hour)}
	b.Authorize = true
}

func (s *site) grant(permissions catalog.Permissions) {
	must(s.t, s.Broker.UpdatePolicies(s.t.Context(), "persistent://public/default/t", func(p *catalog.Policies) error {
		p.Permissions = &permissions
		return nil
	}))
}

func TestPermissionsAreCheckedAndRevoked(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.grant(catalog.Permissions{"in": {catalog.Produce}, "out": {catalog.Consume}})

		for path, want := range map[string]int{
			"producer/" + topicPath:                                             401,
			"producer/" + topicPath + "?token=wrong-secret!":                    401,
			"producer/" + topicPath + "?token=out-secret":                       403,
			"reader/" + topicPath + "?token=in-secret":                          403,
			"consumer/" + topicPath + "/s?token=in-secret":                      403,
			"consumer/" + topicPath + "/__compaction?token=out-secret":          403,
			"consumer/" + topicPath + "/s?token=out-secret&maxRedeliverCount=1": 403,
		} {
			if _, got := s.tryDial(path); got != want {
				t.Errorf("%s: status %d, want %d", path, got, want)
			}
		}

		clients := []*client{
			s.producer("token=in-secret"), s.consumer("token=out-secret"), s.reader("token=Bearer+out-secret"),
		}
		s.grant(catalog.Permissions{})

		for _, c := range clients {
			c.expectClose(websocket.StatusPolicyViolation)
		}

		log := s.log.String()
		if strings.Contains(log, "secret") || !strings.Contains(log, "WebSocket client disconnected") {
			t.Error("the log has a token, or lacks the disconnections")
		}
	}, withTokens)
}

func TestDetachedProducerLosesItsPermissionToo(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.grant(catalog.Permissions{"in": {catalog.Produce}})
		p := s.producer("token=in-secret")
		if err := s.Broker.Unload(t.Context(), s.topic().Name()); err != nil {
			t.Fatal(err)
		}

		s.grant(catalog.Permissions{})
		p.sendPayloads("a")
		p.expectClose(websocket.StatusPolicyViolation)
	}, withTokens)
}

func TestRefusalsAreNotLoggedAsAdminOrSystemRequests(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.tryDial("producer/" + topicPath)
		s.tryDial("unknown")
		log := s.log.String()
		if !strings.Contains(log, "HTTP request refused: authentication failed") ||
			strings.Contains(log, edge.SystemPrincipal) {
			t.Error("the log has the wrong kind of request or the wrong role")
		}
	}, withTokens)
}

func TestExpiredTokenClosesConnection(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.grant(catalog.Permissions{"in": {catalog.Produce}})
		p := s.producer("token=in-secret")
		time.Sleep(59 * time.Minute)
		p.publish("a")
		p.expectClose(websocket.StatusPolicyViolation)
	}, withTokens)
}

func TestStatusAndMetricsCountConnections(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		s.producer("")
		s.reader("")
		s.reader("")
		c := s.consumer("")
		c.send("{")
		c.expectClose(websocket.StatusInvalidFramePayloadData)
		synctest.Wait()
		var status console.Status
		must(t, json.Unmarshal(admintest.Get(t, s.Server, console.StatusPath), &status))
		got, _ := console.Section[wsapi.Status](status.Sections, "websocket")
		if got == nil || *got != (wsapi.Status{Producers: 1, Readers: 2, Dropped: 1}) {
			t.Errorf("status: %+v", got)
		}

		n, _ := admintest.MetricValue(admintest.Scrape(t, s.Server)["wayside_websocket_connections"], "type=reader")
		if n != 2 {
			t.Errorf("the metric has %v readers", n)
		}
	})
}

// The clients connect at once, and then take two seconds each to send their requests.
func TestBurstOfSlowClientsFromOneHostIsServed(t *testing.T) {
	run(t, func(t *testing.T, s *site) {
		var wg sync.WaitGroup
		for range 300 {
			wg.Go(func() {
				ours, theirs := net.Pipe()
				defer ours.Close()

				s.listener.conns <- theirs
				time.Sleep(2 * time.Second)
				io.WriteString(ours, "POST /publish/t HTTP/1.0\r\nContent-Length: 0\r\n\r\n")
				if response, _ := io.ReadAll(ours); !strings.Contains(string(response), "200 OK") {
					t.Errorf("response = %q", response)
				}
			})
		}

		wg.Wait()
	})
}
