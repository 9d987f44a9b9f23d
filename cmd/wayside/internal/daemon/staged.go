package daemon

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/doctor"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
)

// StagedPath, followed by the name of a drop-in, is where a GET returns the [StagedResult] of installing the
// broker's [config.StagedFile] under that name. An invalid result is answered with status 422.
const StagedPath = console.ConfigPath + "/staged/"

// cloudTestTimeout ends the cloud test before the admin listener ends the request.
const cloudTestTimeout = 25 * time.Second

// StagedResult is the verdict on a valid drop-in.
type StagedResult struct {
	Refusals []string `json:"refusals,omitempty"` // the reasons not to install it
	Warnings []string `json:"warnings,omitempty"`
	// TestedCloud is the URL of the cloud if the drop-in changes the connection to it and the test has passed.
	TestedCloud string `json:"testedCloud,omitempty"`
}

// checkStaged runs the checks of a reload and of the next start, with the broker's own flags, environment and
// permissions. Unlike previewInput, it opens the files and addresses that the configuration names. The request cannot
// choose them, because they come from the staged file.
func (s *server) checkStaged(r *http.Request) (any, error) {
	cfg, err := s.loadStaged(r.PathValue("name"))
	if err != nil {
		return nil, err
	}

	if err := s.checkReloadAndRestart(&cfg); err != nil {
		return nil, invalidConfig(err)
	}

	warnings, _ := Check(&cfg) // The errors that remain are those of the running configuration too.
	result := StagedResult{Warnings: slices.Concat(cfg.Warnings, warnings)}

	// Unlike the result of prepareReload, this includes the changes that await a restart.
	running := s.current.Load()
	if unrouted := s.describeUnrouted(&running.Config, &cfg.Config); unrouted != "" {
		result.Refusals = append(result.Refusals, unrouted)
	}

	// The files can have edits that await a restart. If they have an error, the drop-in corrects it.
	onDisk, _ := s.load()
	next := cfg.Settings()
	changed := slices.Concat(running.Settings().ChangedKeys(next), onDisk.Settings().ChangedKeys(next))
	result.Refusals = append(result.Refusals, weakenedAccess(&cfg.Config, changed)...)
	if cfg.Uplink.URL != "" && slices.ContainsFunc(changed, isConnectionKey) {
		s.testCloud(r.Context(), cfg, &result)
	}

	return result, nil
}

// checkReloadAndRestart returns an error if a reload or the next start could not use cfg.
func (s *server) checkReloadAndRestart(cfg *config.Loaded) error {
	s.reloadMu.Lock()
	defer s.reloadMu.Unlock()

	_, _, err := s.prepareReload(cfg)
	if err == nil {
		_, err = describeProblems(cfg, s.findProblemsOfRestart(cfg))
	}

	return err
}

// loadStaged returns the configuration that the next reload would read if the staged file had the given name. Its
// errors have an HTTP status.
func (s *server) loadStaged(name string) (cfg config.Loaded, _ error) {
	path := config.StagedFile(s.Input.File)
	switch _, err := os.Lstat(path); {
	case !config.IsDropInName(name) || filepath.Base(name) != name:
		return cfg, rest.Errorf(http.StatusBadRequest, "The name of a drop-in must be NAME.yaml")
	case s.Input.File == "":
		return cfg, conflict("the broker was started without a configuration file; start it with -c")
	case errors.Is(err, fs.ErrNotExist):
		return cfg, conflict("no drop-in is staged for the broker's file " + s.Input.File + "; pass that file with -c")
	}

	staged, err := config.ReadDropIn(path)
	if err != nil {
		return cfg, invalidConfig(err)
	}

	staged.File = filepath.Join(config.DropInDir(s.Input.File), name)
	in, err := config.ReadInput(s.Input.File, staged)
	if err == nil {
		cfg, err = s.loadInput(in)
	}

	return cfg, invalidConfig(err)
}

// weakenedAccess describes the changed keys that remove a restriction on clients.
func weakenedAccess(next *config.Config, changed []string) (reasons []string) {
	if slices.Contains(changed, "auth.enabled") && !next.Auth.Enabled {
		reasons = append(reasons, "auth.enabled goes off, so clients would need no credentials")
	}

	if slices.Contains(changed, "mqtt.acl_file") && next.Settings().Text("mqtt.acl_file") == "" {
		reasons = append(reasons, "mqtt.acl_file is unset, so its rules would no longer restrict MQTT clients")
	}

	return reasons
}

// isConnectionKey reports whether a key says how the uplink connects to the cloud.
func isConnectionKey(key string) bool {
	section, rest, _ := strings.Cut(key, ".")
	name, _, _ := strings.Cut(rest, ".")

	return section == "uplink" && slices.Contains([]string{"url", "tls", "auth", "proxy"}, name)
}

// testCloud connects to the cloud of cfg, and adds the outcome to result.
func (s *server) testCloud(ctx context.Context, cfg config.Loaded, result *StagedResult) {
	ctx, cancel := context.WithTimeout(ctx, cloudTestTimeout)
	defer cancel()

	cfg.Edge.ID = cmp.Or(cfg.Edge.ID, s.edgeID) // The cloud may grant only the topics of this gateway.
	problems, works := doctor.TestCloud(ctx, &cfg)
	result.Warnings = append(result.Warnings, problems...)
	if works {
		result.TestedCloud = cfg.Uplink.URL
	} else {
		result.Refusals = append(result.Refusals, "the cloud test failed for "+cfg.Uplink.URL)
	}
}
