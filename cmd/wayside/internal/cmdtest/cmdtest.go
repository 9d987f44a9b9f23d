package cmdtest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"wayside/cmd/wayside/internal/exit"
)

// Env returns an environment lookup function for alternating names and values.
func Env(pairs ...string) func(string) (string, bool) {
	return func(name string) (string, bool) {
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i] == name {
				return pairs[i+1], true
			}
		}

		return "", false
	}
}

// ChdirWithConfig changes to a temporary directory and writes text to f.yaml, so that error
// messages contain a short, fixed file name.
func ChdirWithConfig(t *testing.T, text string) {
	t.Helper()
	t.Chdir(t.TempDir())
	if err := os.WriteFile("f.yaml", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// WantExitError checks that err is an *exit.Error with the given code and lines.
func WantExitError(t *testing.T, err error, code int, want string) {
	t.Helper()
	f, ok := err.(*exit.Error)
	if !ok {
		t.Fatalf("got error %v, want an *exit.Error with %q", err, want)
	}

	if got := strings.Join(f.Lines, "\n"); got != want || f.Code != code {
		t.Errorf("exit %d:\n%s\nwant exit %d:\n%s", f.Code, got, code, want)
	}
}

// WriteFile writes a file or fails the test.
func WriteFile(t *testing.T, name string, text []byte) {
	t.Helper()
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// SelfSignedCert returns a PEM-encoded certificate for 127.0.0.1 and its key.
func SelfSignedCert(t *testing.T, subject string) (cert, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: subject},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}

	keyDER, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}

	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})
}

// Eventually polls condition until it is true, and fails the test after Timeout. It slows down, because
// many conditions run a whole command.
func Eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()

	for began := time.Now(); !condition(); time.Sleep(min(5*time.Millisecond+time.Since(began)/10,
		50*time.Millisecond)) {
		if time.Since(began) > Timeout {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// Timeout bounds waits for events that should happen promptly.
const Timeout = 60 * time.Second
