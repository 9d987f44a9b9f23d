package auth

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"wayside/wire/wiretest"
)

// newCert returns a self-signed certificate, and its PEM including the key.
func newCert(t *testing.T, name string, change func(*x509.Certificate)) (tls.Certificate, []byte) {
	t.Helper()
	pair, pem, err := wiretest.SelfSignedCert(name, change)
	if err != nil {
		t.Fatal(err)
	}
	return pair, pem
}
