package creds

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/edge/auth"
)

const (
	// jwksStoreKey is the store's value with the URL, a line break and the set.
	jwksStoreKey = "auth/key-set"
	maxJWKSSize  = 64 << 10 // bytes
	// jwksRefreshInterval is how soon a key that the issuer has withdrawn stops counting.
	jwksRefreshInterval = time.Hour
	// jwksMinFetchInterval lies between two fetches at least: anybody can show a token of an unknown key,
	// and the link may be metered. Pauses after failures grow to it from jwksInitialBackoff.
	jwksMinFetchInterval = 5 * time.Minute
	jwksInitialBackoff   = time.Second
	jwksFetchTimeout     = 30 * time.Second
)

// JWKSCache is the key set at auth.token.jwks_url. No client waits for it to be fetched,
// and the last good one is kept in the store, so that clients come in after a start without a link.
type JWKSCache struct {
	url       string
	log       *slog.Logger
	transport http.RoundTripper
	refresh   chan struct{} // a token was signed with an unknown key

	mu        sync.Mutex
	lastGood  []byte // nil for none yet
	lastError string // of the last fetch, "" for none
}

func newJWKSCache(url string, log *slog.Logger) *JWKSCache {
	return &JWKSCache{url: url, log: log, refresh: make(chan struct{}, 1),
		transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}}
}

func (k *JWKSCache) read() ([]byte, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.lastGood == nil {
		return nil, errors.New("the keys at auth.token.jwks_url have not been fetched yet")
	}
	return k.lastGood, nil
}

func (k *JWKSCache) requestRefresh() {
	select {
	case k.refresh <- struct{}{}:
	default:
	}
}

func (k *JWKSCache) warning() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lastError
}

// Load takes what an earlier life has fetched from the same URL. Nobody reads yet.
func (k *JWKSCache) Load(store edge.KV) {
	err := store.ScanValues(jwksStoreKey, func(_ string, value []byte) bool {
		if set, same := bytes.CutPrefix(value, []byte(k.url+"\n")); same {
			k.lastGood = bytes.Clone(set)
		}
		return false
	})
	if err != nil {
		k.log.Warn("the issuer's keys cannot be read from the store and have to be fetched", "error", err)
	}
}

func (k *JWKSCache) Run(ctx context.Context, store edge.KV) {
	pause := func(d time.Duration, or <-chan struct{}) {
		select {
		case <-time.After(d):
		case <-or:
		case <-ctx.Done():
		}
	}
	for retry := jwksInitialBackoff; ; {
		set, err := k.Fetch(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			k.recordFailure(err)
			pause(retry, nil)
			retry = min(2*retry, jwksMinFetchInterval)
		default:
			k.update(set, store)
			retry = jwksInitialBackoff
			pause(jwksMinFetchInterval, nil)
			pause(jwksRefreshInterval-jwksMinFetchInterval, k.refresh)
		}
	}
}

// Fetch follows no redirection: that could lead away from TLS.
func (k *JWKSCache) Fetch(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, jwksFetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, k.url, nil)
	if err != nil {
		return nil, err
	}
	answer, err := k.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	set, err := io.ReadAll(io.LimitReader(answer.Body, maxJWKSSize+1))
	switch {
	case err != nil:
		return nil, err
	case answer.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("answers %d %s", answer.StatusCode, http.StatusText(answer.StatusCode))
	case len(set) > maxJWKSSize:
		return nil, fmt.Errorf("answers more than %s", units.FormatSize(maxJWKSSize))
	}
	return set, auth.CheckJWKS(set)
}

func (k *JWKSCache) recordFailure(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	first, meanwhile := k.lastError == "", "the keys that were fetched before stay in force"
	if k.lastGood == nil {
		meanwhile = "the issuer's tokens are refused until it answers"
	}
	k.lastError = fmt.Sprintf("auth.token.jwks_url: %v; %s", err, meanwhile)
	if first {
		k.log.Warn("the issuer's keys cannot be fetched", "problem", k.lastError)
	}
}

func (k *JWKSCache) update(set []byte, store edge.KV) {
	k.mu.Lock()
	same := bytes.Equal(set, k.lastGood)
	k.lastGood, k.lastError = set, ""
	k.mu.Unlock()
	if same {
		return
	}
	store.PutValue(jwksStoreKey, append([]byte(k.url+"\n"), set...), func(err error) {
		if err != nil {
			k.log.Warn("the issuer's keys cannot be kept for the next start", "error", err)
		}
	})
	k.log.Info("the issuer's keys are taken")
}
