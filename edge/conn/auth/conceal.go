package auth

import (
	"slices"
	"strconv"
	"strings"
	"sync"

	"wayside/edge/conn/clients"
)

// minPartialSecret is the length from which the beginning of a password is concealed too. A text may have been
// shortened in the middle of one.
const minPartialSecret = 12

// acceptedPasswords holds the passwords with which clients have logged in. Only an edit of the password file can add
// more than one for each user.
type acceptedPasswords struct {
	mu       sync.RWMutex
	byPrefix map[string][]string // by their first clients.MinSecret bytes
}

// add records a password, also in the form that it has within quotation marks.
func (a *acceptedPasswords) add(password string) {
	if len(password) < clients.MinSecret {
		return
	}

	a.mu.Lock()
	defer a.mu.Unlock()

	if a.byPrefix == nil {
		a.byPrefix = map[string][]string{}
	}

	quoted := strconv.Quote(password)
	for _, form := range []string{password, quoted[1 : len(quoted)-1]} {
		if prefix := form[:clients.MinSecret]; !slices.Contains(a.byPrefix[prefix], form) {
			a.byPrefix[prefix] = append(a.byPrefix[prefix], form)
		}
	}
}

// lengthAtStartLocked returns how many bytes at the start of text belong to a password, or 0.
func (a *acceptedPasswords) lengthAtStartLocked(text string) (longest int) {
	for _, password := range a.byPrefix[text[:clients.MinSecret]] {
		n := clients.MinSecret
		for n < min(len(password), len(text)) && password[n] == text[n] {
			n++
		}

		if n == len(password) || n >= minPartialSecret {
			longest = max(longest, n)
		}
	}

	return longest
}

func (a *acceptedPasswords) conceal(text string) string {
	a.mu.RLock()
	defer a.mu.RUnlock()

	var concealed strings.Builder
	copied := 0

	for i := 0; i+clients.MinSecret <= len(text); {
		n := a.lengthAtStartLocked(text[i:])
		if n > 0 {
			concealed.WriteString(text[copied:i] + clients.Redacted)
			copied = i + n
		}

		i += max(n, 1)
	}

	return concealed.String() + text[copied:]
}

// generatedLength is the length of a result of GeneratePassword, whose alphabet is that of base32.
const generatedLength = 26

func isBase32(c byte) bool { return ('A' <= c && c <= 'Z') || ('2' <= c && c <= '7') }

// ConcealGenerated replaces everything in text that has the form of a result of GeneratePassword with mask. That needs
// no login, so it covers the names that an earlier process has stored. A random ID that the log should show must
// therefore have another form.
func ConcealGenerated(text, mask string) string {
	var concealed strings.Builder
	copied := 0

	for start := 0; start+generatedLength <= len(text); {
		end := start
		for end < len(text) && isBase32(text[end]) {
			end++
		}

		if end-start >= generatedLength {
			concealed.WriteString(text[copied:start] + mask)
			copied = end
		}

		start = end + 1
	}

	return concealed.String() + text[copied:]
}

// Conceal returns text without tokens, generated passwords, and the other passwords that the Provider has accepted, if
// they have at least clients.MinSecret bytes. A client can put any of them into a name that it chooses. Conceal does
// not block, and its time does not depend on the number of users.
func (p *Provider) Conceal(text string) string {
	return ConcealGenerated(clients.ConcealTokens(p.accepted.conceal(text)), clients.Redacted)
}
