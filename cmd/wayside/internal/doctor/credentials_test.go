package doctor

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"wayside/wire/wiretest"
)

func TestExpiringClientCAIsAWarning(t *testing.T) {
	const day = 24 * time.Hour
	var bundle []byte
	for name, left := range map[string]time.Duration{"fresh": 300 * day, "expiring": 5 * day, "expired": -day} {
		_, text, err := wiretest.SelfSignedCert(name, func(c *x509.Certificate) {
			c.NotBefore = time.Now().Add(-365 * day)
			c.NotAfter = time.Now().Add(left)
		})
		if err != nil {
			t.Fatal(err)
		}

		bundle = append(bundle, text...)
	}

	var warnings string
	d := doctor{emit: func(f Finding) {
		if f.Severity == Warn {
			warnings += f.Message + "\n"
		}
	}}
	d.TLS.ClientCAFile = filepath.Join(t.TempDir(), "ca")
	if err := os.WriteFile(d.TLS.ClientCAFile, bundle, 0o600); err != nil {
		t.Fatal(err)
	}

	d.checkClientCA()
	if !strings.Contains(warnings, "CN=expiring") || !strings.Contains(warnings, "CN=expired") ||
		strings.Contains(warnings, "CN=fresh") {
		t.Errorf("warnings:\n%s", warnings)
	}
}
