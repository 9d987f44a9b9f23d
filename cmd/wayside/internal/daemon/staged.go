package daemon

import (
	"cmp"
	"net/http"
	"path/filepath"

	"wayside/cmd/wayside/internal/config"
	"wayside/edge/admin/console"
	"wayside/edge/admin/rest"
	"wayside/uplink/api"
)

// StagedPath, followed by the name of a drop-in, is where a GET returns the [StagedResult] of installing the
// broker's [config.StagedFile] under that name. An invalid result is answered with status 422.
const StagedPath = console.ConfigPath + "/staged/"

// StagedResult says what a staged drop-in would change. Its Unrouted also covers the restart.
type StagedResult struct {
	api.ReloadResult
	EdgeID string `json:"edgeId"` // the gateway's name with the drop-in, which may be a generated one
}

// checkStaged runs every check of a reload, and tries the listeners of the next start. Unlike previewInput, it opens
// the files that the configuration names. The request cannot choose them, because they come from the staged file.
func (s *server) checkStaged(r *http.Request) (any, error) {
	name := r.PathValue("name")
	switch {
	case s.Input.File == "":
		return nil, conflict("the broker was started without a configuration file")
	case !config.IsDropInName(name) || filepath.Base(name) != name:
		return nil, rest.Errorf(http.StatusBadRequest, "The name of a drop-in must be NAME.yaml")
	}

	cfg, err := s.loadStaged(name)
	if err != nil {
		return nil, invalidConfig(err)
	}

	s.reloadMu.Lock()
	defer s.reloadMu.Unlock()

	listeners := &checker{}
	s.tryListeners(listeners, &cfg.Config)
	_, listenErr := describeProblems(&cfg, listeners.problems)

	result, _, err := s.prepareReload(&cfg)
	if err := cmp.Or(err, listenErr); err != nil {
		return nil, invalidConfig(err)
	}

	result.Unrouted = s.describeUnrouted(&s.current.Load().Config, &cfg.Config)

	return StagedResult{ReloadResult: result, EdgeID: cmp.Or(cfg.Edge.ID, s.edgeID)}, nil
}

// loadStaged returns the configuration that the next reload would read if the staged file had the given name.
func (s *server) loadStaged(name string) (config.Loaded, error) {
	staged, err := config.ReadDropIn(config.StagedFile(s.Input.File))
	if err != nil {
		return config.Loaded{}, err
	}

	staged.File = filepath.Join(config.DropInDir(s.Input.File), name)
	in, err := config.ReadInput(s.Input.File, staged)
	if err != nil {
		return config.Loaded{}, err
	}

	return s.loadInput(in)
}
