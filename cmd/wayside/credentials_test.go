package main

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// Files that hold secrets are looked at before anything is made, and named.
func TestUplinkFiles(t *testing.T) {
	root := t.TempDir()
	missing := filepath.Join(root, "none")
	for _, keys := range [][]string{
		{"uplink.auth.token_file"}, {"uplink.tls.ca_file"}, {"uplink.auth.oauth2.key_file"}, {"uplink.auth.basic.password_file", "uplink.auth.basic.user"},
		{"uplink.auth.tls.cert_file", "uplink.auth.tls.key_file"},
	} {
		args := []string{"serve", "--data", filepath.Join(root, "data"), "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--set", "log.level=error",
			"--set", "uplink.url=pulsar+ssl://localhost:1", "--set", "uplink.routes=[{from: a, to: b}]"}
		for _, key := range keys {
			args = append(args, "--set", key+"="+missing)
		}
		named := strings.TrimSuffix(keys[0], ".cert_file")
		command(t, "", args...).want(t, exitUsage, "", "wayside: cannot use "+named+": "+missing+": there is no such file\n")
	}
	if got := tree(t, root); got != "" {
		t.Errorf("left behind:\n%s", got)
	}
}

// A device that has run before goes on serving its sensors without them: nobody is there to
// put a file back that a power cut has torn. What is torn later leaves the old one in force.
func TestServesWithoutCredentials(t *testing.T) {
	const secret = "hunter2-hunter2"
	root := t.TempDir()
	password := filepath.Join(root, "password")
	cloud := serve(t, filepath.Join(root, "cloud"))
	defer func() { cloud.end() }() // the second one, by then
	edge := filepath.Join(root, "edge")
	if err := os.Mkdir(edge, 0o700); err != nil {
		t.Fatal(err)
	}
	e := serve(t, edge, "--set", "log.level=debug", "--set", "uplink.url="+cloud.url, "--set", "uplink.routes=[{from: a, to: b}]",
		"--set", "uplink.auth.basic.user=pump-7", "--set", "uplink.auth.basic.password_file="+password)
	defer e.end()
	shown := ""
	status := func(code int, text string) {
		t.Helper()
		for end := time.Now().Add(patience); ; {
			o := command(t, "", "status", "--admin", e.admin)
			if shown += o.stdout + o.stderr; o.code == code && strings.Contains(o.stdout, text) {
				return
			}
			if time.Now().After(end) {
				t.Fatalf("exit %d, not %d with %q:\n%s", o.code, code, text, o.stdout)
			}
		}
	}
	command(t, "", "produce", "a", "--url", e.url, "-m", "1").want(t, exitDone, "1 confirmed", "")
	status(exitFailed, "the credentials cannot be used: "+password+": there is no such file")
	put(t, password, []byte(secret))
	command(t, "", "reload", "--admin", e.admin).want(t, exitDone, anything, "")
	status(exitDone, "1 confirmed since the start")
	put(t, password, nil)
	cloud.end()
	cloud = serve(t, filepath.Join(root, "cloud"), "--listen", strings.TrimPrefix(cloud.url, "pulsar://"))
	command(t, "", "produce", "a", "--url", e.url, "-m", "2").want(t, exitDone, "1 confirmed", "")
	// An unusable credentials file degrades health even while the previous password still works.
	status(exitFailed, "uplink.auth.basic.password_file: "+password+": is empty; what it held before stays in force")
	status(exitFailed, "2 confirmed since the start")
	raw := command(t, "", "status", "--json", "--admin", e.admin).stdout
	if text := shown + raw + e.stderr(); strings.Contains(text, secret) {
		t.Errorf("the password stands in\n%s", text)
	}
}

// The doctor looks at the files before he dials.
func TestDoctorLooksAtCredentials(t *testing.T) {
	root := t.TempDir()
	token := filepath.Join(root, "token")
	args := []string{"--data", filepath.Join(root, "data"), "--set", "uplink.url=pulsar://localhost:1", "--set", "uplink.routes=[{from: a, to: b}]", "--set", "uplink.auth.token_file=" + token}
	wantLine(t, doctorOf(t, exitFailed, args...), "BAD", "credentials", "uplink.auth.token_file: "+token+": there is no such file")
	put(t, token, []byte("x"))
	if err := os.Chmod(token, 0o644); err != nil {
		t.Fatal(err)
	}
	text := doctorOf(t, exitFailed, args...)
	wantLine(t, text, "ok", "uplink.auth.token_file can be used")
	wantLine(t, text, "warn", "can be read by everybody on this machine")
	wantLine(t, text, "warn", "go to pulsar://localhost:1 for everybody on the way to read")
}

func put(t *testing.T, name string, text []byte) {
	t.Helper()
	if err := os.WriteFile(name, text, 0o600); err != nil {
		t.Fatal(err)
	}
}

// What is renewed is taken without a restart; what is torn or missing leaves in force what
// was there before, and is told once.
func TestRenewedFiles(t *testing.T) {
	dir := t.TempDir()
	var log bytes.Buffer
	name := filepath.Join(dir, "token")
	var c Config
	c.Uplink.TokenFile = name
	auth, files := cloudAuth(&c, slog.New(slog.NewTextHandler(&log, nil)))
	if _, err := auth.Token(); err == nil || err.Error() != name+": there is no such file" {
		t.Errorf("%v", err)
	}
	for _, step := range []struct{ text, want, complaint string }{
		{"first\n", "first", ""}, {"second", "second", ""}, {"", "second", "is empty"}, {"", "second", "is empty"}, {"third\r\n", "third", ""},
	} {
		put(t, name, []byte(step.text))
		if got, err := auth.Token(); err != nil || got != step.want {
			t.Errorf("after %q: token %q, %v", step.text, got, err)
		}
		if got := files[0].complaint(); !strings.Contains(got, step.complaint) || step.complaint == "" && got != "" {
			t.Errorf("after %q: %q", step.text, got)
		}
	}
	if n := strings.Count(log.String(), "cannot be used"); n != 1 || strings.Contains(log.String(), "second") {
		t.Errorf("said %d times: %s", n, log.String())
	}
}

// certified makes a certificate and its key as PEM.
func certified(t *testing.T, subject string) (cert, key []byte) {
	t.Helper()
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: subject}, NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &private.PublicKey, private)
	if err != nil {
		t.Fatal(err)
	}
	secret, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: secret})
}

// Certificate and key are two files, replaced one after the other.
func TestRenewedPair(t *testing.T) {
	dir := t.TempDir()
	cert1, key1 := certified(t, "one")
	cert2, key2 := certified(t, "two")
	var c Config
	c.Uplink.CertFile, c.Uplink.KeyFile, c.Uplink.CAFile = filepath.Join(dir, "c"), filepath.Join(dir, "k"), filepath.Join(dir, "ca")
	auth, files := cloudAuth(&c, slog.New(slog.DiscardHandler))
	for _, step := range []struct {
		name            string
		cert, key       []byte
		want, complaint string
	}{
		{"first", cert1, key1, "one", ""},
		{"key not yet replaced", cert2, key1, "one", "private key does not match public key"},
		{"both", cert2, key2, "two", ""},
		{"torn", cert1[:100], key1, "two", "ends in the middle"},
		{"torn key", cert1, key1[:100], "two", "ends in the middle"},
		{"empty", nil, nil, "two", "failed to find any PEM data"},
	} {
		put(t, c.Uplink.CertFile, step.cert)
		put(t, c.Uplink.KeyFile, step.key)
		pair, err := auth.Certificate()
		if err != nil || pair.Leaf.Subject.CommonName != step.want {
			t.Errorf("%s: %v, %v", step.name, pair.Leaf.Subject, err)
		}
		if got := files[0].complaint(); !strings.Contains(got, step.complaint) || step.complaint == "" && got != "" {
			t.Errorf("%s: %q", step.name, got)
		}
	}
	all := slices.Concat(cert1, cert2)
	for _, text := range [][]byte{all, all[:len(all)-100], key1, nil} {
		put(t, c.Uplink.CAFile, text)
		if trusted, err := auth.Roots(); err != nil || !bytes.HasPrefix(trusted, all) {
			t.Errorf("with %d of %d bytes: %v, trusts %s", len(text), len(all), err, trusted)
		}
	}
}

func TestKeyFile(t *testing.T) {
	for text, good := range map[string]bool{
		`{"type": "client_credentials", "client_id": "a", "client_secret": "b"}`: true,
		`{"client_id": "a"}`: false, `{"client_id": "a", "client_se`: false, "": false,
	} {
		if err := checkClient([]byte(text)); (err == nil) != good {
			t.Errorf("%s: %v", text, err)
		}
	}
}
