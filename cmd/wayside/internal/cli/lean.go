//go:build lean

package cli

import "wayside/cmd/wayside/internal/command"

// optionalComponents returns none. full.go lists those of the full build.
func optionalComponents() []command.Component { return nil }
