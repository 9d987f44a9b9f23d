package store

import (
	"context"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/adminclient"
	"wayside/cmd/wayside/internal/command"
	"wayside/edge"
	"wayside/edge/admin/console"
)

// A signal during the initial request also cancels the backup.
func TestEarlySignalCancelsBackup(t *testing.T) {
	var requests []string
	broker := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests = append(requests, r.Method)
		json.NewEncoder(w).Encode(console.BackupStatus{State: console.BackupRunning, To: "/b"})
	}))
	defer broker.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	err := backupOnline(ctx, &command.Env{}, adminclient.New(broker.URL, adminclient.Credentials{}), console.BackupRequest{To: "/b"})
	if got := strings.Join(requests, " "); got != "POST DELETE" || err == nil {
		t.Errorf("got requests %q and error %v, want POST DELETE and an error", got, err)
	}
}

func TestStoreStatMarksTruncatedPendingSets(t *testing.T) {
	report := Report{Largest: []topicReport{{Pending: []pendingReport{
		{Subscription: "complete", Entries: 3, Ranges: 2},
		{Subscription: "truncated", Entries: 300, Ranges: edge.MaxDeliveredRanges},
	}}}}
	var out strings.Builder
	report.print(&out)
	for _, want := range []string{"complete: 3 entries pending", "truncated: at least 300 entries pending"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("output lacks %q:\n%s", want, &out)
		}
	}
}
