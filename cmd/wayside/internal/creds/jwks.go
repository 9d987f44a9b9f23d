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
	// keyIssuerKeys is the store's value with the URL, a line break and the set.
	keyIssuerKeys = "auth/key-set"
	maxKeySet     = 64 << 10 // bytes
	// keysEvery is how soon a key that the issuer has withdrawn stops counting.
	keysEvery = time.Hour
	// keysRest lies between two fetches at least: anybody can show a token of an unknown key,
	// and the link may be metered. Pauses after failures grow to it from keysRetry.
	keysRest    = 5 * time.Minute
	keysRetry   = time.Second
	keysTimeout = 30 * time.Second
)

// issuerKeys is the key set at auth.token.jwks_url. No client waits for it to be fetched,
// and the last good one is kept in the store, so that clients come in after a start without a link.
type issuerKeys struct {
	url       string
	log       *slog.Logger
	transport http.RoundTripper
	wanted    chan struct{} // a token was signed with another key

	mu      sync.Mutex
	good    []byte // nil for none yet
	problem string // of the last fetch, "" for none
}

func newIssuerKeys(url string, log *slog.Logger) *issuerKeys {
	return &issuerKeys{url: url, log: log, wanted: make(chan struct{}, 1),
		transport: &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}}
}

func (k *issuerKeys) read() ([]byte, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.good == nil {
		return nil, errors.New("the keys at auth.token.jwks_url have not been fetched yet")
	}
	return k.good, nil
}

func (k *issuerKeys) missed() {
	select {
	case k.wanted <- struct{}{}:
	default:
	}
}

func (k *issuerKeys) complaint() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.problem
}

// Recall takes what an earlier life has fetched from the same URL. Nobody reads yet.
func (k *issuerKeys) Recall(kept edge.KV) {
	err := kept.ScanValues(keyIssuerKeys, func(_ string, value []byte) bool {
		if set, same := bytes.CutPrefix(value, []byte(k.url+"\n")); same {
			k.good = bytes.Clone(set)
		}
		return false
	})
	if err != nil {
		k.log.Warn("the issuer's keys cannot be read from the store and have to be fetched", "error", err)
	}
}

func (k *issuerKeys) Follow(ctx context.Context, kept edge.KV) {
	pause := func(d time.Duration, or <-chan struct{}) {
		select {
		case <-time.After(d):
		case <-or:
		case <-ctx.Done():
		}
	}
	for retry := keysRetry; ; {
		set, err := k.Fetch(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			k.fail(err)
			pause(retry, nil)
			retry = min(2*retry, keysRest)
		default:
			k.take(set, kept)
			retry = keysRetry
			pause(keysRest, nil)
			pause(keysEvery-keysRest, k.wanted)
		}
	}
}

// Fetch follows no redirection: that could lead away from TLS.
func (k *issuerKeys) Fetch(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, keysTimeout)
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
	set, err := io.ReadAll(io.LimitReader(answer.Body, maxKeySet+1))
	switch {
	case err != nil:
		return nil, err
	case answer.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("answers %d %s", answer.StatusCode, http.StatusText(answer.StatusCode))
	case len(set) > maxKeySet:
		return nil, fmt.Errorf("answers more than %s", units.FormatSize(maxKeySet))
	}
	return set, auth.CheckKeySet(set)
}

func (k *issuerKeys) fail(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	first, meanwhile := k.problem == "", "the keys that were fetched before stay in force"
	if k.good == nil {
		meanwhile = "the issuer's tokens are refused until it answers"
	}
	k.problem = fmt.Sprintf("auth.token.jwks_url: %v; %s", err, meanwhile)
	if first {
		k.log.Warn("the issuer's keys cannot be fetched", "problem", k.problem)
	}
}

func (k *issuerKeys) take(set []byte, kept edge.KV) {
	k.mu.Lock()
	same := bytes.Equal(set, k.good)
	k.good, k.problem = set, ""
	k.mu.Unlock()
	if same {
		return
	}
	kept.PutValue(keyIssuerKeys, append([]byte(k.url+"\n"), set...), func(err error) {
		if err != nil {
			k.log.Warn("the issuer's keys cannot be kept for the next start", "error", err)
		}
	})
	k.log.Info("the issuer's keys are taken")
}
