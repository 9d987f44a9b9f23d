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
	// maxDiscoverySize bounds what an issuer may answer, in bytes.
	maxDiscoverySize = 256 << 10
	// tokenExpiryMargin is how long before its end a token is given up.
	tokenExpiryMargin = time.Minute
)

// oauth2Source gets access tokens for the credentials of a key file, as OAuth2 has it. The official
// client could, but it waits for ever for an issuer that is silent, trusts the wall clock,
// and keeps to a token that the cloud has refused.
type oauth2Source struct {
	cfg  *Config
	auth *authProvider

	mu     sync.Mutex // held while the issuer is asked
	token  string
	key    []byte    // that it was got with
	expiry time.Time // monotonic
}

// oauth2KeyFile is a key file, which Pulsar's clients call a private key.
type oauth2KeyFile struct {
	ID     string `json:"client_id"`
	Secret string `json:"client_secret"`
	Issuer string `json:"issuer_url"`
	Scope  string `json:"scope"`
}

// accessToken returns a token that the cloud may take, the last one as long as that is good.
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
		return "", fmt.Errorf("the key file: %w", err)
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

// invalidate gives a token up that the cloud has refused.
func (i *oauth2Source) invalidate() {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.token = ""
}

// requestToken goes to the issuer, first for the place where tokens are to be had.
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
		return "", 0, &connectError{fmt.Sprintf("the issuer %s names no safe place for tokens, but %q", at, place.Endpoint), true}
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

// client trusts the system's certificates, and those that are trusted for the cloud.
func (i *oauth2Source) client() (*http.Client, error) {
	own, err := i.auth.roots()
	if err != nil {
		return nil, err
	}
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{MinVersion: tls.VersionTLS12, Time: i.cfg.Clock}}
	if own != nil {
		all, err := x509.SystemCertPool()
		if err != nil { // a system without any
			all = x509.NewCertPool()
		}
		all.AppendCertsFromPEM(own)
		t.TLSClientConfig.RootCAs = all
	}
	follow := func(_ *http.Request, via []*http.Request) error {
		if via[0].Method == http.MethodPost || len(via) > 3 { // a secret goes nowhere else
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
	return &connectError{fmt.Sprintf("the issuer %s gives no token: %s", address, i.auth.redact(text)), permanent}
}
