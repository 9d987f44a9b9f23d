package command

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"wayside/cmd/wayside/internal/config"
)

// ConfigFlags holds the flags of a command that loads the configuration.
type ConfigFlags struct {
	// File is the value of -c.
	File string

	flags *pflag.FlagSet
	keys  []keyFlag
	sets  []string
}

// keyFlag is a flag that sets a configuration key.
type keyFlag struct{ name, key string }

// AddConfigFlags adds -c, --data and --set to c.
func AddConfigFlags(c *cobra.Command) *ConfigFlags {
	f := &ConfigFlags{flags: c.Flags()}
	f.flags.StringVarP(&f.File, "config", "c", "", "read the configuration from `FILE` (default: built-in defaults)")
	BindEnv(f.flags, "config", config.EnvConfig)
	f.add("data", "storage.path", "store data in `DIR`")
	f.flags.StringArrayVar(&f.sets, "set", nil, "override a configuration key with `KEY=VALUE` (repeatable)")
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

// Load reads the file named by -c and applies the environment and the flags to it, --set last.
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
	cfg, err := config.Load(f.File, overrides, env.LookupEnv)
	if err == nil {
		cfg.UseUserDataDir(env.LookupEnv)
	}
	cfg.CheckEnvironment(env.Environ)
	return cfg, err
}
