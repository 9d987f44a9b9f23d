package configs

import _ "embed"

//go:embed wayside.yaml
var wayside string

// Default returns the text of the default configuration file, including its comments.
func Default() string { return wayside }
