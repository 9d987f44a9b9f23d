// Package config defines, loads and validates the broker's configuration.
//
// [Load] starts from [Default], overlays a YAML file, environment variables and command-line
// overrides in that order, and returns a [Loaded]: the [Config] together with the position at which
// each value was set. It continues after an error, so that one run reports every mistake with its
// line, its column and, for an unknown key, a suggestion. Validation across keys runs only after
// all keys have been decoded.
//
// Each key is declared once, as a field that binds a dotted path and a value type to a member of
// Config. Decoding, --set, the WAYSIDE_* variables, "wayside config show", reloading and the
// generated reference all work from that list. Secrets are accepted only from the environment, or
// in files of their own.
//
// # Adding a key
//
//   - Add a member to [Config], and its default to [Default].
//   - Bind it in fields.go.
//   - Add it with a comment to configs/wayside.yaml, and run "make gen".
//   - If it can change without a restart, add it to Config.apply.
//   - Pass it to its component in package daemon.
package config
