package tty

import (
	"io"

	"golang.org/x/term"
)

// terminalFD returns the file descriptor of stream, or -1 if it is not a terminal.
func terminalFD(stream any) int {
	if w, ok := stream.(io.Writer); ok {
		stream = Unescaped(w)
	}

	f, ok := stream.(interface{ Fd() uintptr })
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return -1
	}

	return int(f.Fd())
}

// IsTerminal reports whether stream, a reader or a writer, is a terminal.
func IsTerminal(stream any) bool { return terminalFD(stream) >= 0 }

// terminalWidth returns the number of columns of a terminal. A serial console reports none, and gets 80.
func terminalWidth(stream any) int {
	if width, _, err := term.GetSize(terminalFD(stream)); err == nil && width > 0 {
		return width
	}

	return 80
}

// Height returns the number of lines of a terminal, or 0 if stream is none or does not report them.
func Height(stream any) int {
	_, height, _ := term.GetSize(terminalFD(stream))
	return max(height, 0)
}

// Truncate escapes a line and cuts it to width characters; 0 means no limit.
func Truncate(line string, width int) string {
	text := []rune(Escape(line))
	if width > 1 && len(text) > width {
		text = append(text[:width-1], '~')
	}

	return string(text)
}
