package daemon

import (
	"context"
	"crypto/sha256"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// credentialCheckInterval is how often the uplink's credential files are checked for changes.
	credentialCheckInterval = 15 * time.Second
	// credentialRetryInterval is how often unchanged credentials are tried again until the cloud accepts them.
	credentialRetryInterval = 5 * time.Minute
	// credentialReloadTimeout is how long a reload waits for the cloud's answer.
	credentialReloadTimeout = 5 * time.Second
)

// cloudCredentials records whether the cloud accepts the uplink's credential files. Open connections keep using the
// former content, so without an attempt, wrong content would go unnoticed until the next reconnect.
type cloudCredentials struct {
	refusal atomic.Pointer[string] // why the cloud has refused the content, or nil

	mu       sync.Mutex // held during an attempt
	content  [sha256.Size]byte
	accepted bool
	triedAt  time.Time
}

// watchCloudCredentials tries the uplink's credentials after the start and whenever they change, until shutdown.
func (s *server) watchCloudCredentials() error {
	if len(s.uplinkFiles) == 0 {
		return nil
	}
	s.cloudCredentials.content = s.hashCloudCredentials()
	s.runUntilStop("cloud credentials", func(ctx context.Context) {
		for tick := time.Tick(credentialCheckInterval); ; {
			select {
			case <-tick:
				s.tryCloudCredentials(ctx, credentialRetryInterval)
			case <-ctx.Done():
				return
			}
		}
	})
	return nil
}

func (s *server) hashCloudCredentials() [sha256.Size]byte {
	var all []byte
	for _, f := range s.uplinkFiles {
		content, _ := f.Read() // health reports the error
		all = append(all, content...)
	}
	return sha256.Sum256(all)
}

// tryCloudCredentials tries credentials that have changed, or that are not accepted and were last tried at least
// retryAfter ago. It returns the result as a sentence, or "" if there is nothing to report.
func (s *server) tryCloudCredentials(ctx context.Context, retryAfter time.Duration) (result string) {
	c := &s.cloudCredentials
	if !c.mu.TryLock() { // health reports the result of that attempt
		return ""
	}
	defer c.mu.Unlock()
	content := s.hashCloudCredentials()
	changed := content != c.content
	if !changed && c.triedAt.IsZero() && s.uplink.Records().Connected() { // the uplink has just used them
		c.accepted = true
	}
	if !changed && (c.accepted || time.Since(c.triedAt) < retryAfter) {
		return ""
	}
	refusal, err := s.uplink.TryCredentials(ctx)
	wasRefused := c.refusal.Load() != nil
	c.content = content
	c.triedAt = time.Now()
	c.accepted = err == nil && refusal == ""
	var keys []string
	for _, f := range s.uplinkFiles {
		keys = append(keys, f.Key)
	}
	subject := strings.Join(keys, ", ")
	switch {
	case refusal != "":
		result = subject + ": the next connection to the cloud will fail: " + refusal + "; replace the file"
		c.refusal.Store(&result)
		if changed || !wasRefused {
			s.log.Warn("the cloud refuses the uplink's credentials", "keys", subject, "reason", refusal)
		}
	case err != nil && changed:
		c.refusal.Store(nil)
		result = subject + ": the new content is not tested yet: " + err.Error()
	case err == nil && (changed || wasRefused):
		c.refusal.Store(nil)
		result = subject + ": the cloud accepts the new content"
		s.log.Info("the cloud accepts the uplink's credentials", "keys", subject)
	}
	return result
}

// reloadCloudCredentials tries changed or refused credentials at once, and returns the result as a line of the reload.
func (s *server) reloadCloudCredentials() (changes []string) {
	if len(s.uplinkFiles) == 0 {
		return nil
	}
	retryAfter := credentialRetryInterval
	if s.cloudCredentials.refusal.Load() != nil {
		retryAfter = 0
	}
	ctx, cancel := context.WithTimeout(context.Background(), credentialReloadTimeout)
	defer cancel()
	if result := s.tryCloudCredentials(ctx, retryAfter); result != "" {
		changes = append(changes, result)
	}
	return changes
}
