package config

import (
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

func TestStatusErrorsHavePositions(t *testing.T) {
	const up = "uplink:\n  url: pulsar://example.com\n"
	for text, want := range map[string]string{
		"uplink: {status: {to: s}}":             "f.yaml:1:23: uplink.status.to: requires uplink.url",
		up + "  status: {to: a/b/*}":            "f.yaml:3:16: uplink.status.to: ",
		up + "  status: {to: s-partition-1}":    "f.yaml:3:16: uplink.status.to: ",
		up + "  status: {to: s, every: 1000ms}": "f.yaml:3:26: uplink.status.every: ",
	} {
		cmdtest.ChdirWithConfig(t, text)
		if _, err := Load("f.yaml", nil, cmdtest.Env()); err == nil || !strings.HasPrefix(exit.Lines(err)[0], want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestHashIgnoresTheMachineAndSecrets(t *testing.T) {
	a := Default()
	b := Default()
	b.Edge.ID = "pump"
	b.Clock.Mode = "ntp"
	b.Storage.Path = "/mnt/data"
	b.Storage.Quota++
	b.Storage.FileLimit++
	b.Storage.CommitDelay++
	b.Limits.Memory++
	b.Uplink.Token = "token"
	b.Uplink.Password = "password"
	if a.Hash() != b.Hash() || len(a.Hash()) != 12 {
		t.Errorf("got %s and %s, want the same 12 digits", a.Hash(), b.Hash())
	}

	if b.Uplink.URL = "pulsar://example.com"; a.Hash() == b.Hash() {
		t.Error("another uplink.url gives the same hash")
	}
}
