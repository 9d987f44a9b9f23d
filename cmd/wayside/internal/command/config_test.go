package command

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/spf13/cobra"
)

func TestConfigurationIsFoundByFlagThenVariableThenInstallation(t *testing.T) {
	dir := t.TempDir()
	file := func(name string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte("storage: {path: "+dir+"}"), 0o600); err != nil {
			t.Fatal(err)
		}

		return path
	}
	flag := file("flag")
	variable := file("variable")
	installed := file("installed")
	for name, test := range map[string]struct {
		args            []string
		variables       map[string]string
		installed, want string
	}{
		"flag": {[]string{"-c", flag}, map[string]string{"WAYSIDE_CONFIG": variable}, installed, flag},
		"variable": {
			[]string{"--data", dir}, map[string]string{"WAYSIDE_CONFIG": variable}, installed, variable,
		},
		"installed":        {nil, nil, installed, installed},
		"not installed":    {nil, nil, filepath.Join(dir, "absent"), ""},
		"--data":           {[]string{"--data", dir}, nil, installed, ""},
		"data by variable": {nil, map[string]string{"WAYSIDE_STORAGE_PATH": dir}, installed, ""},
	} {
		env := &Env{InstalledConfig: test.installed, LookupEnv: func(name string) (string, bool) {
			value, ok := test.variables[name]
			return value, ok
		}}
		c := new(cobra.Command)
		f := AddConfigFlags(c)
		if err := c.ParseFlags(test.args); err != nil {
			t.Fatal(err)
		}

		env.ApplyVariables(c, nil)
		f.ChooseForServing(env)
		if cfg, err := f.Load(env); err != nil || cfg.Input.File != test.want {
			t.Errorf("%s: loaded %q, want %q: %v", name, cfg.Input.File, test.want, err)
		}
	}
}
