package config

import (
	"slices"
	"strings"

	"wayside/cmd/wayside/internal/components"
	"wayside/edge/setting"
)

// envPrefix starts the name of every environment variable that Wayside defines.
const envPrefix = "WAYSIDE_"

// The environment variables that stand for a flag instead of a key.
const (
	EnvConfig    = envPrefix + "CONFIG"     // the configuration file
	EnvURL       = envPrefix + "URL"        // the broker's Pulsar service URL
	EnvAdminURL  = envPrefix + "ADMIN_URL"  // the URL of the broker's admin listener
	EnvTokenFile = envPrefix + "TOKEN_FILE" // the file with a client command's token
	EnvPassword  = envPrefix + "PASSWORD"   // the password of a client command's --user
	EnvCAFile    = envPrefix + "CA_FILE"    // the file with the CAs that verify the broker
)

// EnvName returns the environment variable that sets a key.
func EnvName(path string) string {
	return envPrefix + strings.ToUpper(strings.ReplaceAll(path, ".", "_"))
}

// readEnvironment sets each key whose variable is defined, even if its value is empty.
func (l *Loaded) readEnvironment(env func(string) (string, bool)) (errs []FieldError) {
	keys := l.allKeys()
	for _, k := range keys {
		name := EnvName(k.Path)
		value, ok := env(name)
		if !ok {
			continue
		}

		d := &decoder{source: name, env: env, origins: l.origins, literalSecrets: true}
		d.readOverride(keys, Override{Flag: name, Path: k.Path, Value: value})
		errs = append(errs, d.errs...)
		l.fromEnv = true
	}

	return errs
}

// AssumeSecrets returns an environment like env in which every ${NAME} reference to a secret resolves.
func AssumeSecrets(env func(string) (string, bool)) func(string) (string, bool) {
	ofKeys := keyVariables()

	return func(name string) (string, bool) {
		if value, ok := env(name); ok || name == EnvConfig || slices.Contains(ofKeys, name) {
			return value, ok
		}

		return "secret", true
	}
}

// keyVariables returns the names of the environment variables that set keys.
func keyVariables() (names []string) {
	c := Config{Components: components.New()}
	for _, k := range c.allKeys() {
		names = append(names, EnvName(k.Path))
	}

	return names
}

// CheckEnvironment adds to Warnings the [EnvWarnings] of the variables that Load has not read.
func (l *Loaded) CheckEnvironment(environ []string) {
	unread := slices.DeleteFunc(slices.Clone(environ), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return slices.Contains(l.envRead, name)
	})
	l.Warnings = append(l.Warnings, EnvWarnings(unread)...)
}

// EnvWarnings returns a warning with a suggestion for each variable in environ whose name resembles
// a known one. environ is in the form of os.Environ. Other unknown variables are not reported,
// because Kubernetes defines WAYSIDE_PORT and others for a service named wayside. The warnings
// contain no values.
func EnvWarnings(environ []string) (warnings []string) {
	hasPrefix := func(s string) bool { return strings.HasPrefix(strings.ToUpper(s), envPrefix) }
	if !slices.ContainsFunc(environ, hasPrefix) {
		return nil
	}

	known := []string{EnvConfig, EnvURL, EnvAdminURL, EnvTokenFile, EnvPassword, EnvCAFile}
	known = append(known, keyVariables()...)

	for _, entry := range environ {
		name, _, _ := strings.Cut(entry, "=")
		if !hasPrefix(name) || slices.Contains(known, name) {
			continue
		}

		if near := suggestEnv(strings.ToUpper(name), known); near != "" {
			warnings = append(warnings, "unknown environment variable "+name+" is ignored, did you mean "+near+"?")
		}
	}

	slices.Sort(warnings)

	return warnings
}

// suggestEnv returns the known variable that name probably stands for, or "". It allows fewer edits
// than setting.Suggest, because an unknown variable need not be a mistake.
func suggestEnv(name string, known []string) string {
	rest := strings.TrimPrefix(name, envPrefix)
	nearest := slices.MinFunc(known, func(a, b string) int {
		return setting.EditDistance(name, a) - setting.EditDistance(name, b)
	})
	if setting.EditDistance(name, nearest) <= min(len(rest)/6+1, 3) {
		return nearest
	}

	section, key, _ := strings.Cut(rest, "_")
	for _, k := range known {
		lacksGroup := strings.HasPrefix(k, envPrefix+section+"_") && strings.HasSuffix(k, "_"+key)
		if lacksGroup || strings.HasPrefix(name, k+"_") { // WAYSIDE_UPLINK_TOKEN, or WAYSIDE_UPLINK_ROUTES_0_FROM
			return k
		}
	}

	return ""
}
