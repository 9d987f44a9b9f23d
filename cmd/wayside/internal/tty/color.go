package tty

import "io"

// Style is the parameter of an ANSI Select Graphic Rendition sequence. The zero value is plain text.
type Style string

// The styles.
const (
	Bold   Style = "1"
	Red    Style = "31"
	Green  Style = "32"
	Yellow Style = "33"
)

// Apply returns text in the style. text must be escaped already, and the result must not be.
func (s Style) Apply(text string) string {
	if s == "" {
		return text
	}
	return "\x1b[" + string(s) + "m" + text + "\x1b[0m"
}

// WantsColor reports whether w is a terminal and neither NO_COLOR nor TERM=dumb is set. env is
// like os.LookupEnv.
func WantsColor(w io.Writer, env func(string) (string, bool)) bool {
	noColor, _ := env("NO_COLOR")
	term, _ := env("TERM")
	return noColor == "" && term != "dumb" && IsTerminal(w)
}
