package uplink

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/edge/edgetest"
	"wayside/edge/listener"
	"wayside/uplink/api"
)

// secrets are what scripts/e2e/uplink/run has made for the cloud and this device.
type secrets struct {
	t   *testing.T
	dir string
}

func (s secrets) read(name string) []byte {
	data, err := os.ReadFile(filepath.Join(s.dir, name))
	if err != nil {
		s.t.Fatal(err)
	}
	return data
}

// token is one that the cloud takes, if the key is its own.
func token(key []byte, subject string, until time.Time) string {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode(fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, subject, until.Unix()))
	sign := hmac.New(sha256.New, key)
	sign.Write([]byte(text))
	return text + "." + encode(sign.Sum(nil))
}

// grant lets a role produce in a namespace of a real Pulsar.
func grant(t *testing.T, namespace, role string) {
	t.Helper()
	request, err := http.NewRequest(http.MethodPost, os.Getenv("WAYSIDE_PULSAR_ADMIN")+"/admin/v2/namespaces/"+namespace+"/permissions/"+role, strings.NewReader(`["produce"]`))
	if err != nil {
		t.Fatal(err)
	}
	request.Header.Set("Content-Type", "application/json")
	answer, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	if answer.StatusCode/100 != 2 {
		t.Fatalf("granting %s: %s", role, answer.Status)
	}
}

// A real Pulsar knows who we are by each way, over TLS: it refuses a role that has no right,
// and lets it produce once that is granted.
func TestCloudLogin(t *testing.T) {
	cloud := os.Getenv("WAYSIDE_PULSAR_TLS")
	if cloud == "" {
		t.Skip("WAYSIDE_PULSAR_TLS names no real Pulsar: scripts/e2e/uplink/run starts one")
	}
	s := secrets{t, os.Getenv("WAYSIDE_PULSAR_KEYS")}
	device, err := tls.LoadX509KeyPair(filepath.Join(s.dir, "device.pem"), filepath.Join(s.dir, "device.key"))
	if err != nil {
		t.Fatal(err)
	}
	key, hour := s.read("secret"), time.Now().Add(time.Hour)
	is := startIssuer(t)
	is.token = func() string { return token(key, "by-issuer", hour) }
	options := func(a Auth) Options {
		o := testOptions(cloud, Route{From: "in-*", To: fresh("login")})
		o.OperationTimeout, o.ReceiptTimeout, o.BackoffMin, o.RefusedBackoffMax = 10*time.Second, 10*time.Second, 100*time.Millisecond, time.Second
		o.Auth = a
		o.Auth.Roots = func() ([]byte, error) { return s.read("cloud.pem"), nil }
		return o
	}
	for role, a := range map[string]Auth{
		"by-token":       {Token: func() (string, error) { return token(key, "by-token", hour), nil }},
		"by-certificate": {Certificate: func() (*tls.Certificate, error) { return &device, nil }},
		"by-password":    {Basic: basic("by-password", strings.TrimSpace(string(s.read("password"))))},
		"by-issuer":      {OAuth2: &OAuth2{Key: func() ([]byte, error) { return is.key("x"), nil }}},
	} {
		t.Run(role, func(t *testing.T) {
			r := &fixture{t: t, cloud: startFakeCloud(t), store: edgetest.NewMemStore()}
			r.start(options(a))
			defer r.stop()
			r.publish("in-a", 0, 3)
			if st := r.status("in-a", inState(api.Refused)); !strings.HasPrefix(st.Reason, "the cloud does not allow producing to this topic") {
				t.Errorf("%+v", st)
			}
			grant(t, "public/default", role)
			if st := r.settled("in-a"); st.Sent != 3 {
				t.Errorf("%+v", st)
			}
		})
	}
	for name, c := range map[string]struct {
		a    Auth
		want string
	}{
		"expired token":   {Auth{Token: func() (string, error) { return token(key, "by-token", time.Now().Add(-time.Hour)), nil }}, "our token for by-token expired on"},
		"another's token": {Auth{Token: func() (string, error) { return token(key[1:], "by-token", hour), nil }}, "our token for by-token is valid until " + listener.FormatTime(hour)},
		"wrong password":  {Auth{Basic: basic("by-password", "x")}, "the cloud does not accept the credentials"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Probe(context.Background(), options(c.a))
			if err == nil || !strings.Contains(err.Error(), c.want) || !strings.HasPrefix(err.Error(), "the cloud does not accept the credentials") {
				t.Errorf("%v", err)
			}
		})
	}
	stranger := options(Auth{Certificate: func() (*tls.Certificate, error) { c, _ := selfSigned(t); return &c, nil }})
	if _, err := Probe(context.Background(), stranger); err == nil || !strings.Contains(err.Error(), "our certificate for 127.0.0.1 is valid until") {
		t.Errorf("a certificate that the cloud does not know: %v", err)
	}
}
