package uplink

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"wayside/uplink/api"
)

// tokens is an issuer for tests. It gives tokens that say whose they are and until when.
type tokens struct {
	*httptest.Server
	mu     sync.Mutex
	issued int
	forms  []string
	life   time.Duration
	token  func() string // makes them, nil for ones without a good signature
	refuse string        // body of a refusal, "" gives tokens
	down   bool
}

func startIssuer(t *testing.T) *tokens {
	i := &tokens{life: time.Hour}
	i.Server = httptest.NewServer(i)
	t.Cleanup(i.Close)
	return i
}

func (i *tokens) set(change func()) {
	i.mu.Lock()
	defer i.mu.Unlock()
	change()
}

func (i *tokens) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	i.mu.Lock()
	defer i.mu.Unlock()
	w.Header().Set("Content-Type", "application/json")
	switch {
	case i.down:
		w.WriteHeader(http.StatusServiceUnavailable)
	case r.URL.Path == "/realm/.well-known/openid-configuration":
		fmt.Fprintf(w, `{"token_endpoint": %q}`, i.URL+"/token")
	case r.URL.Path != "/token" || r.ParseForm() != nil:
		w.WriteHeader(http.StatusNotFound)
	case i.refuse != "":
		w.WriteHeader(http.StatusUnauthorized)
		fmt.Fprint(w, i.refuse)
	default:
		i.issued++
		i.forms = append(i.forms, r.PostForm.Encode())
		made := jwt(fmt.Sprint("device-", i.issued), time.Now().Add(i.life))
		if i.token != nil {
			made = i.token()
		}
		fmt.Fprintf(w, `{"access_token": %q, "expires_in": %d}`, made, int(i.life.Seconds()))
	}
}

// jwt is a token without a good signature, which only the cloud would look at.
func jwt(subject string, until time.Time) string {
	text := fmt.Sprintf(`{"sub":%q,"exp":%d}`, subject, until.Unix())
	return "e30." + base64.RawURLEncoding.EncodeToString([]byte(text)) + ".c2lnbmVkLWJ5LW5vYm9keQ"
}

// key is a key file as Pulsar's clients want it.
func (i *tokens) key(secret string) []byte {
	data, _ := json.Marshal(map[string]string{"type": "client_credentials", "client_id": "pump-7", "client_secret": secret, "issuer_url": i.URL + "/realm"})
	return data
}

// A token is got once and used for all connections, until it ends, the cloud refuses it or
// the key file is another one.
func TestOAuth2(t *testing.T) {
	is := startIssuer(t)
	var secret sync.Map
	secret.Store(0, "s1")
	r := newFixture(t, func(o *Options) {
		o.Auth.OAuth2 = &OAuth2{Audience: "urn:cloud", Scope: "send", Key: func() ([]byte, error) {
			s, _ := secret.Load(0)
			return is.key(s.(string)), nil
		}}
	})
	n := 0
	next := func(wantIssued int) {
		t.Helper()
		r.publish("in-a", n, n+1)
		n++
		r.expect("out-a", n)
		is.set(func() {
			if is.issued != wantIssued {
				t.Errorf("%d tokens, want %d", is.issued, wantIssued)
			}
		})
	}
	next(1)
	is.set(func() {
		if want := "audience=urn%3Acloud&client_id=pump-7&client_secret=s1&grant_type=client_credentials&scope=send"; is.forms[0] != want {
			t.Errorf("asked with %s", is.forms[0])
		}
	})
	r.cloud.set(func() {
		if len(r.cloud.shown) != 2 || r.cloud.shown[0] != r.cloud.shown[1] || !strings.HasPrefix(r.cloud.shown[0], "token e30.") {
			t.Errorf("%q", r.cloud.shown)
		}
	})
	r.cloud.cut()
	next(1)
	secret.Store(0, "s2")
	r.cloud.cut()
	next(2)
	// Refused by the cloud: the next try is with a new one.
	r.cloud.set(func() { r.cloud.deny = "expired" })
	r.cloud.cut()
	r.publish("in-a", n, n+1)
	s := r.status("in-a", inState(api.Refused))
	if !strings.Contains(s.Reason, "(expired): our token for device-") || !strings.Contains(s.Reason, "here it is") {
		t.Errorf("%+v", s)
	}
	r.cloud.set(func() { r.cloud.deny = "" })
	r.expect("out-a", n+1)
	is.set(func() {
		if is.issued < 3 {
			t.Errorf("%d tokens after a refusal", is.issued)
		}
	})
}

// An issuer that is down is no refusal: it is asked again soon. One that refuses is.
func TestIssuerTroubles(t *testing.T) {
	is := startIssuer(t)
	is.set(func() { is.down = true })
	r := newFixture(t, func(o *Options) {
		o.Auth.OAuth2 = &OAuth2{Key: func() ([]byte, error) { return is.key("hunter2"), nil }}
	})
	r.publish("in-a", 0, 1)
	if s := r.status("in-a", inState(api.BackingOff)); !strings.Contains(s.Reason, "the issuer "+is.URL) || !strings.Contains(s.Reason, "503") {
		t.Errorf("%+v", s)
	}
	is.set(func() {
		is.down, is.refuse = false, `{"error": "invalid_client", "error_description": "hunter2 is not its secret"}`
	})
	if s := r.status("in-a", inState(api.Refused)); !strings.HasSuffix(s.Reason, "gives no token: 401 Unauthorized invalid_client *** is not its secret") {
		t.Errorf("%+v", s)
	}
	is.set(func() { is.refuse = "" })
	r.expect("out-a", 1)
}
