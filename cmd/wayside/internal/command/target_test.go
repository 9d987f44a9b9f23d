package command

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"wayside/edge/conn/auth"
)

func putFile(t *testing.T, name string, content []byte) {
	t.Helper()

	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(name, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// putOperatorToken writes a token of the tenant acme into dir.
func putOperatorToken(t *testing.T, dir string, key []byte) {
	t.Helper()

	token, err := auth.Sign(key, "acme.ops.1", time.Time{})
	if err != nil {
		t.Fatal(err)
	}

	putFile(t, filepath.Join(dir, "ops.token"), []byte(token+"\n"))
}

// chosenToken returns the token file of a command that has SERVICE_URL and the given variables.
func chosenToken(t *testing.T, variables map[string]string) string {
	t.Helper()

	variables["SERVICE_URL"] = "pulsar://cloud.example.com:6650"
	env := &Env{LookupEnv: func(name string) (string, bool) { return variables[name], variables[name] != "" }}
	target := Target{PrefersCloud: true}
	target.AddFlags(&cobra.Command{})

	if err := target.Choose(env); err != nil {
		t.Fatal(err)
	}

	return env.Credentials.TokenFile
}

func TestTargetPrefersTheOperatorsTokenBesideTheAdministrators(t *testing.T) {
	t.Chdir(t.TempDir())

	key := auth.NewSecret()
	putFile(t, "secret.key", key)
	putOperatorToken(t, ".", key)
	putOperatorToken(t, "pulsar", key)

	for name, c := range map[string]struct{ tenant, adminToken, want string }{
		"both directories have one":               {"acme", "pulsar/admin.token", "pulsar/ops.token"},
		"the other one belongs to another tenant": {"north", "pulsar/admin.token", "ops.token"},
		"there is no other one":                   {"acme", "keys/admin.token", "ops.token"},
	} {
		variables := map[string]string{
			"TENANT": c.tenant, "ADMIN_TOKEN_FILE": c.adminToken, "TOKEN_KEY_FILE": "secret.key",
		}
		if got := chosenToken(t, variables); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestTargetSendsNoTokenOfAnotherCloud(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)

	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}

	key, err := x509.MarshalPKCS8PrivateKey(private)
	if err != nil {
		t.Fatal(err)
	}

	putFile(t, "issuer.key", key)
	putFile(t, "other.key", auth.NewSecret())
	putFile(t, "admin.token", nil)
	putFile(t, "keys/admin.token", nil)
	putOperatorToken(t, ".", key)

	for name, c := range map[string]struct{ key, adminToken, want string }{
		"the cloud's key has signed it":           {"issuer.key", "keys/admin.token", "ops.token"},
		"the cloud has another key":               {"other.key", "keys/admin.token", ""},
		"another key, beside the administrator's": {"other.key", "admin.token", ""},
		"no key, and no file of the cloud":        {"", "", ""},
		"no key, and the files are elsewhere":     {"", "keys/admin.token", ""},
		"the cloud's files are not here":          {"missing.key", "missing.token", ""},
		"the key cannot be read":                  {"missing.key", "keys/admin.token", ""},
		"no key, beside the administrator's":      {"", dir + "/admin.token", dir + "/ops.token"},
	} {
		variables := map[string]string{"TENANT": "acme", "ADMIN_TOKEN_FILE": c.adminToken, "TOKEN_KEY_FILE": c.key}
		if got := chosenToken(t, variables); got != c.want {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
