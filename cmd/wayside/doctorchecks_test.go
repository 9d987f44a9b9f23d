package main

import (
	"encoding/json"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"wayside/cmd/wayside/internal/cmdtest"
	"wayside/cmd/wayside/internal/exit"
)

func TestDoctorFindsADamagedStore(t *testing.T) {
	dir := t.TempDir()
	b := serve(t, dir)
	command(t, "", "produce", "a", "-m", "x", "--url", b.url).want(t, exit.OK, anything, "")
	b.end()
	wantLine(t, doctorOf(t, exit.OK, "--data", dir), "ok", "store", "1 topic")
	edit(t, dir, "wayside-*.db", func(data []byte) []byte { return make([]byte, len(data)) })
	wantLine(t, doctorOf(t, exit.Failure, "--data", dir), "BAD", "store", "wayside-000001.db")

	var report struct {
		OK       bool
		Findings []struct{ Level, Check, Message string }
	}
	if err := json.Unmarshal([]byte(doctorOf(t, exit.Failure, "--data", dir, "--json")), &report); err != nil {
		t.Fatal(err)
	}
	if report.OK || !slices.ContainsFunc(report.Findings, func(f struct{ Level, Check, Message string }) bool { return f.Level == "bad" && f.Check == "store" }) {
		t.Errorf("--json: %+v", report)
	}

	// A running broker has the store locked, and is asked instead.
	b = serve(t, dir)
	wantLine(t, doctorOf(t, exit.Failure, "--data", dir, "--admin", strings.TrimPrefix(b.admin, "http://")), "BAD", "storage_damaged")
}

func TestDoctorChecksTheAdvertisedHostAgainstTheCertificate(t *testing.T) {
	dir := t.TempDir()
	cert, key := cmdtest.SelfSignedCert(t, "broker") // valid for 127.0.0.1
	cmdtest.WriteFile(t, filepath.Join(dir, "cert"), cert)
	cmdtest.WriteFile(t, filepath.Join(dir, "key"), key)
	args := append(sets("listen.pulsar_tls=127.0.0.1:0", "tls.cert_file="+filepath.Join(dir, "cert"), "tls.key_file="+filepath.Join(dir, "key")),
		"--data", filepath.Join(dir, "data"), "--set")
	wantLine(t, doctorOf(t, exit.OK, append(args, "listen.advertised=127.0.0.1:7000")...), "ok", "certificate", "covers 127.0.0.1")
	wantLine(t, doctorOf(t, exit.Failure, append(args, "listen.advertised=localhost")...), "BAD", "certificate", "does not cover localhost")
}

func TestDoctorSaysWhichCloudPoliciesItCouldNotVerify(t *testing.T) {
	cloud := serve(t, t.TempDir())
	args := append(sets("uplink.url="+cloud.url, "uplink.routes=[{from: a}]"), "--data", t.TempDir())
	for _, extra := range [][]string{nil, {"--cloud-admin", "http://" + unusedAddress(t)}} {
		text := doctorOf(t, exit.OK, append(extra, args...)...)
		wantLine(t, text, "warn", "retention", "not verified")
		wantLine(t, text, "warn", "deduplication", "not verified")
		wantLine(t, text, "pulsar-admin namespaces get-retention public/default")
		wantLine(t, text, "pulsar-admin namespaces get-deduplication public/default")
	}
}
