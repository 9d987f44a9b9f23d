package remote

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"
)

const (
	// maxDiscoverySize bounds the issuer's discovery document, in bytes.
	maxDiscoverySize = 256 << 10
	// tokenExpiryMargin is how long before its expiry a token is replaced.
	tokenExpiryMargin = time.Minute
)

// oauth2Source obtains access tokens with the client credentials grant. The official client's
// implementation is not used because it has no timeout, trusts the wall clock, and keeps using a
// token that the cloud has rejected.
type oauth2Source struct {
	cfg  *Config
	auth *authProvider

	mu     sync.Mutex // held during requests to the issuer
	token  string
	key    []byte    // the key file with which token was obtained
	expiry time.Time // monotonic
}

// oauth2KeyFile is a key file, which Pulsar's clients call a private key.
type oauth2KeyFile struct {
	ID     string `json:"client_id"`
	Secret string `json:"client_secret"`
	Issuer string `json:"issuer_url"`
	Scope  string `json:"scope"`
}

// accessToken returns the cached token, or a new one if that has expired or the key file has
// changed.
func (i *oauth2Source) accessToken() (string, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	data, err := i.cfg.Auth.OAuth2.Key()
	if err != nil {
		return "", err
	}
	if i.token != "" && bytes.Equal(data, i.key) && time.Now().Before(i.expiry) {
		return i.token, nil
	}
	var key oauth2KeyFile
	if err := json.Unmarshal(data, &key); err != nil {
		return "", fmt.Errorf("parse key file: %w", err)
	}
	i.auth.addSecret(key.Secret)
	began := time.Now()
	token, life, err := i.requestToken(&key)
	if err != nil {
		return "", err
	}
	i.token, i.key, i.expiry = token, data, began.Add(life-tokenExpiryMargin)
	return token, nil
}

// invalidate discards the cached token after the cloud has rejected it.
func (i *oauth2Source) invalidate() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.token = ""
}

// requestToken discovers the issuer's token endpoint and requests a token.
func (i *oauth2Source) requestToken(key *oauth2KeyFile) (token string, life time.Duration, err error) {
	o := i.cfg.Auth.OAuth2
	at := o.Issuer
	if at == "" {
		at = key.Issuer
	}
	if at == "" {
		return "", 0, errors.New("neither the configuration nor the key file names an issuer")
	}
	client, err := i.client()
	if err != nil {
		return "", 0, err
	}
	defer client.CloseIdleConnections()
	var place struct {
		Endpoint string `json:"token_endpoint"`
	}
	discovery := strings.TrimSuffix(at, "/") + "/.well-known/openid-configuration"
	if err := getJSON(client, discovery, &place); err != nil {
		return "", 0, i.explain(discovery, err)
	}
	if place.Endpoint == "" || strings.HasPrefix(at, "https:") && !strings.HasPrefix(place.Endpoint, "https:") {
		return "", 0, &connectError{fmt.Sprintf("the issuer %s has a missing or insecure token endpoint %q", at, place.Endpoint), true}
	}
	config := clientcredentials.Config{
		ClientID: key.ID, ClientSecret: key.Secret, TokenURL: place.Endpoint,
		Scopes: strings.Fields(o.Scope + " " + key.Scope), AuthStyle: oauth2.AuthStyleInParams,
	}
	if o.Audience != "" {
		config.EndpointParams = url.Values{"audience": {o.Audience}}
	}
	issued, err := config.Token(context.WithValue(context.Background(), oauth2.HTTPClient, client))
	if err != nil {
		return "", 0, i.explain(place.Endpoint, err)
	}
	if !issued.Expiry.IsZero() { // a token without an expiry is used only once
		life = time.Until(issued.Expiry)
	}
	return issued.AccessToken, life, nil
}

// client returns an HTTP client that trusts the system roots and the cloud's CA certificates.
func (i *oauth2Source) client() (*http.Client, error) {
	own, err := i.auth.roots()
	if err != nil {
		return nil, err
	}
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12, Time: i.cfg.Clock}}
	if own != nil {
		all, err := x509.SystemCertPool()
		if err != nil { // no system roots
			all = x509.NewCertPool()
		}
		all.AppendCertsFromPEM(own)
		t.TLSClientConfig.RootCAs = all
	}
	follow := func(_ *http.Request, via []*http.Request) error {
		if via[0].Method == http.MethodPost || len(via) > 3 { // never redirect a request that carries the secret
			return http.ErrUseLastResponse
		}
		return nil
	}
	return &http.Client{Transport: t, Timeout: i.cfg.OperationTimeout, CheckRedirect: follow}, nil
}

// getJSON decodes the response to a GET request. A status other than 200 is an *oauth2.RetrieveError.
func getJSON(client *http.Client, address string, into any) error {
	r, err := client.Get(address)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return &oauth2.RetrieveError{Response: r}
	}
	return json.NewDecoder(io.LimitReader(r.Body, maxDiscoverySize)).Decode(into)
}

// explain describes a failed request to the issuer, and decides whether the failure is permanent.
func (i *oauth2Source) explain(address string, err error) error {
	if e, ok := errors.AsType[*url.Error](err); ok {
		if text := describeTLSError(e.Err, "", i.cfg.Clock()); text != "" {
			return &connectError{fmt.Sprintf("the issuer %s: %s", address, text), true}
		}
		return &connectError{fmt.Sprintf("the issuer %s cannot be reached: %v", address, e.Err), false}
	}
	text, permanent := FirstLine(err.Error()), true
	if e, ok := errors.AsType[*oauth2.RetrieveError](err); ok {
		text = strings.TrimSpace(fmt.Sprintf("%s %s %s", e.Response.Status, e.ErrorCode, FirstLine(e.ErrorDescription)))
		permanent = e.Response.StatusCode < http.StatusInternalServerError
	}
	return &connectError{fmt.Sprintf("the issuer %s returned no token: %s", address, i.auth.redact(text)), permanent}
}
