package tty

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"golang.org/x/term"
)

// Screen displays a sequence of frames: in place on a terminal, using only basic ANSI sequences,
// and one after another otherwise.
type Screen struct {
	out        io.Writer
	width      int
	height     int
	inFD       int         // -1 if the input is not a terminal
	savedState *term.State // input mode to restore, nil if unchanged
	outFD      int         // -1 if the output is not a terminal
	displayed  []string    // the current frame
}

// The size of a terminal that does not report one, such as a serial console.
const (
	defaultWidth  = 80
	defaultHeight = 24
)

// OpenScreen returns a screen that draws to out. If in and out are terminals, it switches in to
// raw mode and calls quit when the user presses q or Ctrl-C. The caller must close the screen.
func OpenScreen(in io.Reader, out io.Writer, quit func()) (s *Screen, err error) {
	s = &Screen{out: Unescaped(out), inFD: terminalFD(in), outFD: terminalFD(out)}
	if s.outFD < 0 || s.inFD < 0 {
		return s, nil
	}
	if s.savedState, err = term.MakeRaw(s.inFD); err != nil {
		return nil, err
	}
	go func() { // a read cannot be interrupted, so this goroutine may outlive the screen
		defer quit()
		for keys := make([]byte, 16); ; {
			if n, err := in.Read(keys); err != nil || bytes.ContainsAny(keys[:n], "qQ\x03") {
				return
			}
		}
	}()
	return s, nil
}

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

// Close restores the terminal mode and moves the cursor below the last frame.
func (s *Screen) Close() error {
	if s.outFD >= 0 && s.displayed != nil {
		fmt.Fprintf(s.out, "\x1b[%d;1H\x1b[?25h\r\n", max(len(s.displayed), 1))
	}
	if s.savedState == nil {
		return nil
	}
	return term.Restore(s.inFD, s.savedState)
}

// Size returns the terminal's size, or 0, 0 if the output is not a terminal.
func (s *Screen) Size() (width, height int) {
	if s.outFD < 0 {
		return 0, 0
	}
	width, height = defaultWidth, defaultHeight
	if w, h, err := term.GetSize(s.outFD); err == nil && w > 0 && h > 0 {
		width, height = w, h
	}
	if width != s.width || height != s.height {
		s.width, s.height, s.displayed = width, height, nil
	}
	return width, height
}

// Draw displays a frame. On a terminal it rewrites only the lines that changed.
func (s *Screen) Draw(lines []string) error {
	var b strings.Builder
	switch {
	case s.outFD < 0:
		b.WriteString(strings.Join(lines, "\n") + "\n\n")
	case s.displayed == nil:
		b.WriteString("\x1b[?25l\x1b[2J")
	}
	if s.outFD >= 0 {
		for i := range max(len(lines), len(s.displayed)) {
			line, old := "", ""
			if i < len(lines) {
				line = lines[i]
			}
			if i < len(s.displayed) {
				old = s.displayed[i]
			}
			if line != old {
				fmt.Fprintf(&b, "\x1b[%d;1H\x1b[K%s", i+1, line)
			}
		}
		s.displayed = lines
	}
	_, err := io.WriteString(s.out, b.String())
	return err
}

// Truncate escapes a line and cuts it to width characters; 0 means no limit.
func Truncate(line string, width int) string {
	text := []rune(Escape(line))
	if width > 1 && len(text) > width {
		text = append(text[:width-1], '~')
	}
	return string(text)
}

// IsTerminal reports whether stream, a reader or a writer, is a terminal.
func IsTerminal(stream any) bool { return terminalFD(stream) >= 0 }
