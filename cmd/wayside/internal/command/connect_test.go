package command

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"testing"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/config"
)

func TestOwnCertificateIsTrustedIfItsKeyPrecedesIt(t *testing.T) {
	public, private, _ := ed25519.GenerateKey(nil)
	der, err := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), public, private)
	if err != nil {
		t.Fatal(err)
	}

	content := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})
	content = append(content, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})...)
	var c config.Config
	c.TLS.CertFile = filepath.Join(t.TempDir(), "server.pem")
	if err := os.WriteFile(c.TLS.CertFile, content, 0o600); err != nil {
		t.Fatal(err)
	}

	var credentials adminclient.Credentials
	trustOwnCertificate(&c, &credentials)
	if credentials.Certificate == nil {
		t.Error("the certificate is not trusted")
	}
}
