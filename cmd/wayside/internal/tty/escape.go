package tty

import (
	"fmt"
	"io"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"
)

// Escape makes untrusted text safe to print within one line. Control characters, including
// newlines, and invisible formatting characters become \uXXXX; invalid UTF-8 becomes \xXX.
func Escape(text string) string { return escapeExcept(text, "") }

// escapeExcept is like Escape but leaves the characters in keep unchanged. Escapes use JSON's
// syntax, so escaping a JSON document does not change its values.
func escapeExcept(text, keep string) string {
	var b strings.Builder
	done := 0
	for i, r := range text {
		_, size := utf8.DecodeRuneInString(text[i:])
		invalid := r == utf8.RuneError && size == 1
		if !invalid && (unicode.IsGraphic(r) || strings.ContainsRune(keep, r)) {
			continue
		}

		b.WriteString(text[done:i])
		done = i + size
		if invalid {
			fmt.Fprintf(&b, `\x%02x`, text[i])
			continue
		}

		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&b, `\u%04x`, unit)
		}
	}

	if done == 0 {
		return text
	}

	return b.String() + text[done:]
}

// EscapingWriter escapes everything but newlines and tabs. The CLI wraps both output streams in
// one, so that no command can pass an escape sequence to a terminal by mistake. Each Write must
// consist of whole characters.
type EscapingWriter struct{ W io.Writer }

// Write escapes p and writes it to W.
func (e EscapingWriter) Write(p []byte) (int, error) {
	if _, err := io.WriteString(e.W, escapeExcept(string(p), "\n\t")); err != nil {
		return 0, err
	}

	return len(p), nil
}

// Unescaped returns the stream that an EscapingWriter wraps. Callers escape untrusted text
// themselves.
func Unescaped(w io.Writer) io.Writer {
	if e, ok := w.(EscapingWriter); ok {
		return e.W
	}

	return w
}
