package systemtest

import (
	"crypto/tls"
	"crypto/x509"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
)

func TestMessagesFromTheHTTPListenersReachAPulsarConsumer(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	b, _, _ := serveTLS(t, dir, "--set", "listen.http=127.0.0.1:0", "--set", "listen.http_tls=127.0.0.1:0")
	t.Cleanup(b.stop) // after the clients are closed
	consumer := newConsumer(t, b.client(), "t", "s")

	cert, err := os.ReadFile(filepath.Join(dir, "cert"))
	if err != nil {
		t.Fatal(err)
	}

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cert)
	client := &http.Client{
		Timeout:   cmdtest.Timeout,
		Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true},
	}
	for _, c := range [][3]string{
		{"http", "/publish/t", "21.5"},
		{"http_tls", "/topics/persistent/public/default/t", `{"messages":[{"payload":"21.6"}]}`},
	} {
		url := strings.Replace(c[0], "_tls", "s", 1) + "://" +
			b.waitLog("listening", "for", c[0])["address"].(string) + c[1]
		response, err := client.Post(url, "application/x-www-form-urlencoded", strings.NewReader(c[2]))
		if err != nil {
			t.Fatal(err)
		}

		body, _ := io.ReadAll(response.Body)
		response.Body.Close()
		if response.StatusCode != http.StatusOK {
			t.Fatalf("POST %s: %s %s", url, response.Status, body)
		}
	}

	if got, want := receive(t, consumer, 2), []string{"21.5", "21.6"}; !slices.Equal(got, want) {
		t.Errorf("received %q, want %q", got, want)
	}
}
