package systemtest

import (
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

// A token that is signed with a generated key passes verify and is accepted by a broker.
func TestTokenCommands(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	secret := filepath.Join(dir, "secret")
	private := filepath.Join(dir, "private")
	run(t, "", "token", "keygen", secret).want(t, exit.OK, "", "")
	run(t, "", "token", "keygen", secret).want(t, exit.Failure, "",
		"wayside: file already exists: "+secret+
			": existing tokens may depend on it; choose another name or remove it\n")
	if info, err := os.Stat(secret); err != nil || info.Mode().Perm() != 0o600 || info.Size() != 32 {
		t.Errorf("%v, %v", info, err)
	}

	cert, key := cmdtest.SelfSignedCert(t, "pair")
	cmdtest.WriteFile(t, private, key)
	block, _ := pem.Decode(cert)
	parsed, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		t.Fatal(err)
	}

	cmdtest.WriteFile(t, private+".pub", parsed.RawSubjectPublicKeyInfo)
	b := serve(t, filepath.Join(dir, "data"), "--set", "auth.enabled=true",
		"--set", "auth.token.secret_key_file="+secret,
		"--set", "auth.token.public_key_file="+private+".pub", "--set", "auth.superuser_roles=[ops]")
	defer b.stop()

	for signs, checks := range map[string]string{secret: secret, private: private + ".pub"} {
		res := run(t, "", "token", "create", "ops", "--key", signs, "--expires", "2h")
		if res.code != exit.OK {
			t.Fatal(res)
		}

		token := res.stdout
		file := filepath.Join(dir, "token")
		cmdtest.WriteFile(t, file, []byte(token))
		if res := run(t, "", "token", "verify", file, "--key", checks); res.code != exit.OK ||
			!strings.HasPrefix(res.stdout, "role ops, expires 2") {
			t.Errorf("by %s: %+v", checks, res)
		}

		if res := run(t, "", "status", "--admin", b.admin, "--token-file", file); res.code != exit.OK {
			t.Errorf("status: %+v", res)
		}

		run(t, "", "produce", "a", "-m", "x", "--url", b.url, "--token-file", file).want(t, exit.OK, "1 confirmed", "")
		other := map[string]string{secret: private + ".pub", private: secret}[signs]
		if res := run(t, token, "token", "verify", "-", "--key", other); res.code != exit.Failure ||
			strings.Contains(res.stderr, strings.TrimSpace(token)) {
			t.Errorf("by another key: %+v", res)
		}
	}

	res := run(t, "", "status", "--admin", b.admin)
	if res.code != exit.Failure || !strings.Contains(res.stderr, "--token-file") {
		t.Errorf("without a token: %+v", res)
	}

	if res := run(t, "", "token", "create", "ops", "--key", private+".pub"); res.code != exit.Usage ||
		!strings.Contains(res.stderr, "use the private key") {
		t.Errorf("by the public key: %+v", res)
	}
}
