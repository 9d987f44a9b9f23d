package command

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/host"
)

// InstalledConfig is the configuration file of the package and of wayside init.
const InstalledConfig = "/etc/wayside/wayside.yaml"

// AddConfigFlag adds -c to flags. Pass the value of file to [Env.ConfigFile].
func AddConfigFlag(flags *pflag.FlagSet, file *string) {
	flags.StringVarP(file, "config", "c", "",
		"read the configuration from `FILE` (default: "+InstalledConfig+" if it exists)")
	BindEnv(flags, "config", config.EnvConfig)
}

// ConfigFile returns the configuration file of a command: flag, which is the value of -c, or else $WAYSIDE_CONFIG,
// or else the installed configuration if it exists. Otherwise it returns "". The file may be unreadable.
func (env *Env) ConfigFile(flag string) string {
	variable, _ := env.LookupEnv(config.EnvConfig)
	if _, err := os.Stat(env.InstalledConfig); errors.Is(err, fs.ErrNotExist) {
		return cmp.Or(flag, variable)
	}

	return cmp.Or(flag, variable, env.InstalledConfig)
}

// ConfigFlags holds the flags of a command that loads the configuration.
type ConfigFlags struct {
	// File is the value of -c.
	File string

	flags *pflag.FlagSet
	keys  []keyFlag
	sets  []string

	skipInstalled bool // without a File, the built-in defaults apply
}

// dataKey is the key of the data directory.
const dataKey = "storage.path"

// keyFlag is a flag that sets a configuration key.
type keyFlag struct{ name, key string }

// AddConfigFlags adds -c, --data and --set to c.
func AddConfigFlags(c *cobra.Command) *ConfigFlags {
	f := &ConfigFlags{flags: c.Flags()}
	AddConfigFlag(f.flags, &f.File)
	f.add("data", dataKey, "store data in `DIR`")
	f.flags.StringArrayVar(&f.sets, "set", nil, "override a setting with `KEY=VALUE` (repeatable)")

	return f
}

// AddServeFlags is like AddConfigFlags, and also adds the flags that the keys of listeners declare.
func AddServeFlags(c *cobra.Command) *ConfigFlags {
	f := AddConfigFlags(c)
	for _, k := range config.ListenerFlags() {
		f.add(strings.TrimPrefix(k.Listener.Flag, "--"), k.Path, k.Listener.Purpose+" on `ADDR`")
	}

	return f
}

func (f *ConfigFlags) add(name, key, usage string) {
	f.flags.String(name, "", usage+" ("+key+")")
	f.keys = append(f.keys, keyFlag{name, key})
}

// ChooseForServing fixes the file that Load reads, so that a reload reads the same one. A user who cannot use the
// installed configuration or its data directory gets the built-in defaults, and so a broker of their own.
func (f *ConfigFlags) ChooseForServing(env *Env) {
	if f.File != "" {
		return
	}

	cfg, _ := f.Load(env) // The caller's Load reports errors.
	f.skipInstalled = cfg.Input.File == "" || cfg.UsesUserDataDir() || host.BelongsToAnother(cfg.Storage.Path)
}

// Load reads the file of [Env.ConfigFile] and applies the environment and the flags to it, --set last. It skips the
// installed configuration if they set the data directory: another broker must not inherit its identity and routes.
func (f *ConfigFlags) Load(env *Env) (config.Loaded, error) {
	overrides := []config.Override{}
	for _, k := range f.keys {
		if flag := f.flags.Lookup(k.name); flag.Changed {
			overrides = append(overrides, config.Override{Flag: "--" + k.name, Path: k.key, Value: flag.Value.String()})
		}
	}

	for _, set := range f.sets {
		path, value, ok := strings.Cut(set, "=")
		if !ok {
			return config.Loaded{}, Invalid("--set "+set, "expected --set KEY=VALUE")
		}

		overrides = append(overrides, config.Override{Flag: "--set", Path: path, Value: value})
	}

	if f.File == "" && f.flags.Changed("config") {
		return config.Loaded{}, Invalid("-c", "specify a file, or omit -c to use the defaults")
	}

	_, otherData := env.LookupEnv(config.EnvName(dataKey))
	otherData = otherData || slices.ContainsFunc(overrides, func(o config.Override) bool { return o.Path == dataKey })
	file := f.File
	if !otherData && !f.skipInstalled {
		file = env.ConfigFile(file)
	}

	cfg, err := config.Load(file, overrides, env.LookupEnv)
	if err == nil {
		cfg.UseUserDataDir(env.LookupEnv)
	}

	cfg.CheckEnvironment(env.Environ)

	return cfg, err
}
