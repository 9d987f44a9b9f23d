package harness

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// ReadConfig returns the contents of a file in configs/.
func ReadConfig(t testing.TB, name string) string {
	text, err := os.ReadFile(filepath.Join("..", "..", "..", "configs", name))
	Must(t, err)

	return string(text)
}

// Prometheus is a running Prometheus server.
type Prometheus struct {
	t       testing.TB
	address string
}

// StartPrometheus checks a rule file in configs/, and starts a Prometheus that scrapes the targets until the test
// ends. Its alerts fire without their "for" delay.
func StartPrometheus(t testing.TB, ruleFile, job string, targets ...string) *Prometheus {
	rules := regexp.MustCompile(`(?m)^ +for: .*$`).ReplaceAllString(ReadConfig(t, ruleFile), "")
	return startPrometheus(t, "{scrape_interval: 2s, evaluation_interval: 1s}", ruleFile, rules, job, targets)
}

// StartPrometheusWithDelays is like StartPrometheus, with the unchanged rules and Prometheus's default intervals of
// one minute.
func StartPrometheusWithDelays(t testing.TB, ruleFile, job string, targets ...string) *Prometheus {
	return startPrometheus(t, "{}", ruleFile, ReadConfig(t, ruleFile), job, targets)
}

func startPrometheus(t testing.TB, global, ruleFile, rules, job string, targets []string) *Prometheus {
	out, err := exec.Command("promtool", "check", "rules", "../../../configs/"+ruleFile).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}

	config := "global: " + global + "\nrule_files: [alerts]\n" +
		"scrape_configs:\n- job_name: " + job + "\n  static_configs:\n"
	for _, target := range targets {
		config += fmt.Sprintf("  - targets: [%q]\n", target)
	}

	dir := t.TempDir()
	Must(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600))
	Must(t, os.WriteFile(filepath.Join(dir, "alerts"), []byte(rules), 0o600))

	addr := FreeAddr()
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=data",
		"--log.level=error", "--web.listen-address="+addr)
	cmd.Dir = dir
	cmd.Stderr = t.Output()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	Must(t, cmd.Start())

	t.Cleanup(func() { _ = cmd.Wait() }) // the test's context kills it
	t.Cleanup(http.DefaultClient.CloseIdleConnections)

	return &Prometheus{t, addr}
}

// Query returns the result of a PromQL expression, or nil while Prometheus is starting.
func (p *Prometheus) Query(expression string) []json.RawMessage {
	response, err := http.PostForm("http://"+p.address+"/api/v1/query", url.Values{"query": {expression}})
	if err != nil {
		return nil
	}
	defer response.Body.Close()

	var answer struct {
		Error string
		Data  struct{ Result []json.RawMessage }
	}
	if json.NewDecoder(response.Body).Decode(&answer) == nil && answer.Error != "" {
		p.t.Fatalf("%s: %s", expression, answer.Error)
	}

	return answer.Data.Result
}

// Await waits until an expression has a result.
func (p *Prometheus) Await(expression string) {
	p.t.Helper()
	Eventually(p.t, expression, func() bool { return len(p.Query(expression)) > 0 })
}

// AwaitDashboard waits until each query of a Grafana dashboard in configs/ has a result.
func (p *Prometheus) AwaitDashboard(file string) {
	var dashboard struct {
		Panels []struct{ Targets []struct{ Expr string } }
	}
	if err := json.Unmarshal([]byte(ReadConfig(p.t, file)), &dashboard); err != nil || len(dashboard.Panels) == 0 {
		p.t.Fatalf("%d panels, %v", len(dashboard.Panels), err)
	}

	variables := strings.NewReplacer("$device", ".+", "$gateway", ".+", "$__rate_interval", "1m")
	for _, panel := range dashboard.Panels {
		for _, target := range panel.Targets {
			p.Await(variables.Replace(target.Expr))
		}
	}
}
