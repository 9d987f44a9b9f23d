package daemon

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"wayside/cmd/wayside/internal/creds"
	"wayside/uplink/api"
)

const (
	// credentialCheckInterval is how often the uplink's credential files are checked for changes.
	credentialCheckInterval = 15 * time.Second
	// credentialRetryInterval is how often unchanged credentials are tried again until the cloud accepts them.
	credentialRetryInterval = 5 * time.Minute
	// credentialReloadTimeout is how long a reload waits for the cloud's answer.
	credentialReloadTimeout = 5 * time.Second
)

// credentialUser is the part of uplink.Uplink that cloudCredentials uses.
type credentialUser interface {
	TryCredentials(ctx context.Context, isNew bool) (refusal string, err error)
	RenewCredentials()
	HasWorkingConnections() bool
}

// cloudCredentials records whether the cloud accepts the uplink's credential files. Working connections keep using the
// former content until the cloud has accepted the new one. The zero value is that of a broker without an uplink.
type cloudCredentials struct {
	log        *slog.Logger
	uplink     credentialUser
	files      []*creds.ReloadingFile
	usesOAuth2 bool

	refusal atomic.Pointer[string] // why the files cannot be read or their content is refused, or nil

	// content has a hash for each file, as of the last attempt that has ended.
	content atomic.Pointer[[][sha256.Size]byte]

	busy      chan struct{} // holds a value during an attempt, and guards the fields below
	subject   string        // the keys of the files that changed last; at first, all keys
	accepted  bool
	triedAt   time.Time
	changedAt time.Time
	result    string                 // the latest result that no reload has reported
	untested  atomic.Pointer[string] // why the connections keep the former content, or nil; it may be read without busy
}

// watchCloudCredentials tries the uplink's credentials after the start and whenever they change, until shutdown.
func (s *server) watchCloudCredentials(c *cloudCredentials) {
	if len(c.files) > 0 {
		c.prepare()
		s.runUntilStop("cloud credentials", c.run)
	}
}

// prepare records the first content of the files. It must precede run and reload.
func (c *cloudCredentials) prepare() {
	c.busy = make(chan struct{}, 1)
	c.content.Store(new(make([][sha256.Size]byte, len(c.files))))

	content, keys := c.read()
	c.content.Store(&content)
	c.subject = strings.Join(keys, ", ")
}

// run tries the credentials periodically until ctx ends.
func (c *cloudCredentials) run(ctx context.Context) {
	for tick := time.Tick(credentialCheckInterval); ; {
		select {
		case <-tick:
			c.busy <- struct{}{}
			c.try(ctx, c.retryInterval())
			<-c.busy
		case <-ctx.Done():
			return
		}
	}
}

// retryInterval returns the time between two periodic attempts. While the connections wait for a result, it doubles
// with each. The caller holds busy.
func (c *cloudCredentials) retryInterval() time.Duration {
	if c.untested.Load() == nil {
		return credentialRetryInterval
	}

	return min(c.triedAt.Sub(c.changedAt), credentialRetryInterval)
}

// read returns the hashes of the files, and the keys of those that have changed since the last attempt.
func (c *cloudCredentials) read() (content [][sha256.Size]byte, changedKeys []string) {
	before := *c.content.Load()
	for i, f := range c.files {
		data, _ := f.Read() // health reports the error
		content = append(content, sha256.Sum256(data))
		if content[i] != before[i] {
			changedKeys = append(changedKeys, f.Key)
		}
	}

	return content, changedKeys
}

// try tries credentials that have changed, or that are not accepted and were last tried at least
// retryAfter ago. The caller holds busy.
func (c *cloudCredentials) try(ctx context.Context, retryAfter time.Duration) {
	content, keys := c.read()
	defer c.content.Store(&content)

	changed := len(keys) > 0
	if changed {
		c.subject = strings.Join(keys, ", ")
		c.changedAt = time.Now()
	} else if c.triedAt.IsZero() && c.uplink.HasWorkingConnections() { // the uplink has just used them
		c.accepted = true
	}

	if !changed && (c.accepted || time.Since(c.triedAt) < retryAfter) {
		return
	}

	isNew := changed || c.untested.Load() != nil // no connection has been moved to this content
	wasRefused := c.refusal.Load() != nil
	refusal, err := c.uplink.TryCredentials(ctx, isNew || wasRefused)
	c.triedAt = time.Now()
	c.accepted = err == nil && refusal == ""

	switch {
	case refusal != "":
		warning := c.subject + ": the next connection to the cloud will fail: " + refusal + "; replace the file"
		c.refusal.Store(&warning)
		c.untested.Store(nil)
		if hasUnreportedChange := isNew || c.result != ""; hasUnreportedChange {
			c.result = c.subject + ": the uplink cannot connect with the new content"
		}

		if isNew || !wasRefused {
			c.log.Warn("the uplink cannot connect with its credentials", "keys", c.subject, "reason", refusal)
		}
	case err != nil && isNew && c.uplink.HasWorkingConnections():
		c.refusal.Store(nil)
		c.result = c.subject + ": the new content is not tested yet: " + err.Error()
		c.untested.Store(new(describeUntested(c.subject, err.Error())))
		if changed {
			c.log.Info("the uplink keeps its connections until its new credentials are tested",
				"keys", c.subject, "reason", err)
		}

	case err != nil && isNew: // there is no connection to lose
		c.renew("the new content is not tested yet: " + err.Error())
	case err == nil && (isNew || wasRefused):
		c.log.Info("the cloud accepts the uplink's credentials", "keys", c.subject)
		c.renew("the cloud accepts the new content")
	case err == nil:
		c.result = "" // content that was not tested works
	}
}

// renew moves the connections to the current content. The caller holds busy.
func (c *cloudCredentials) renew(result string) {
	c.refusal.Store(nil)
	c.untested.Store(nil)
	c.result = c.subject + ": " + result
	c.uplink.RenewCredentials()
}

func describeUntested(keys, reason string) string {
	return keys + ": " + reason + "; the open connections stay, and the broker switches when the cloud accepts the " +
		"new content; do not revoke the former credentials until a reload succeeds"
}

// reload tries changed, refused or untested credentials at once, and adds the outcome to r. It does so too if the
// periodic check has seen the change first.
func (c *cloudCredentials) reload(r *api.ReloadResult) {
	if len(c.files) == 0 {
		return
	}

	ctx, cancel := context.WithTimeout(context.Background(), credentialReloadTimeout)
	defer cancel()

	select {
	case c.busy <- struct{}{}:
		retryAfter := credentialRetryInterval
		if c.refusal.Load() != nil || c.untested.Load() != nil {
			retryAfter = 0
		}

		c.try(ctx, retryAfter)
		if c.result != "" {
			r.Changes = append(r.Changes, c.result)
			c.result = ""
		}

		<-c.busy
	case <-ctx.Done(): // health reports the result of that attempt
		if _, keys := c.read(); len(keys) > 0 && c.uplink.HasWorkingConnections() {
			r.CredentialsUntested = describeUntested(strings.Join(keys, ", "), "the cloud has not answered yet")
			return
		}
	}

	if refusal := c.refusal.Load(); refusal != nil {
		r.CredentialsRefused = *refusal
	}

	if untested := c.untested.Load(); untested != nil {
		r.CredentialsUntested = *untested
	}
}
