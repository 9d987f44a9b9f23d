package tty

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"golang.org/x/term"
)

// terminal shows one screen after the other: in place on a terminal, of which it needs no more
// than a VT100 has, or one below the other elsewhere.
type terminal struct {
	out   io.Writer
	width int
	tall  int
	in    int         // descriptor that keys come from, −1 for none
	was   *term.State // input mode to restore, nil if unchanged
	fd    int         // of the output, −1 if it is no terminal
	last  []string    // what stands there
}

// A terminal that does not tell its size, as on a serial line, has this one.
const (
	usualWidth  = 80
	usualHeight = 24
)

// OpenTerminal returns a screen that draws to out. If in and out are terminals, it switches in to
// raw mode and calls quit when the user presses q or Ctrl-C. The caller must close the screen.
func OpenTerminal(in io.Reader, out io.Writer, quit func()) (t *terminal, err error) {
	t = &terminal{out: Unescaped(out), in: TerminalOf(in), fd: TerminalOf(out)}
	if t.fd < 0 || t.in < 0 {
		return t, nil
	}
	if t.was, err = term.MakeRaw(t.in); err != nil {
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
	return t, nil
}

// TerminalOf is the descriptor of a stream that is a terminal, −1 for others.
func TerminalOf(stream any) int {
	if w, ok := stream.(io.Writer); ok {
		stream = Unescaped(w)
	}
	f, ok := stream.(interface{ Fd() uintptr })
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return -1
	}
	return int(f.Fd())
}

// Close leaves the last screen, the cursor below it, and the terminal as it was.
func (t *terminal) Close() error {
	if t.fd >= 0 && t.last != nil {
		fmt.Fprintf(t.out, "\x1b[%d;1H\x1b[?25h\r\n", max(len(t.last), 1))
	}
	if t.was == nil {
		return nil
	}
	return term.Restore(t.in, t.was)
}

// Size is 0, 0 where there is no terminal.
func (t *terminal) Size() (width, height int) {
	if t.fd < 0 {
		return 0, 0
	}
	width, height = usualWidth, usualHeight
	if w, h, err := term.GetSize(t.fd); err == nil && w > 0 && h > 0 {
		width, height = w, h
	}
	if width != t.width || height != t.tall {
		t.width, t.tall, t.last = width, height, nil
	}
	return width, height
}

// Show writes a screen: on a terminal the lines that differ from those that stand there.
func (t *terminal) Show(lines []string) error {
	var b strings.Builder
	switch {
	case t.fd < 0:
		b.WriteString(strings.Join(lines, "\n") + "\n\n")
	case t.last == nil:
		b.WriteString("\x1b[?25l\x1b[2J")
	}
	if t.fd >= 0 {
		for i := range max(len(lines), len(t.last)) {
			line, old := "", ""
			if i < len(lines) {
				line = lines[i]
			}
			if i < len(t.last) {
				old = t.last[i]
			}
			if line != old {
				fmt.Fprintf(&b, "\x1b[%d;1H\x1b[K%s", i+1, line)
			}
		}
		t.last = lines
	}
	_, err := io.WriteString(t.out, b.String())
	return err
}

// Fit escapes a line and cuts it to width characters; 0 means no limit.
func Fit(line string, width int) string {
	text := []rune(Escape(line))
	if width > 1 && len(text) > width {
		text = append(text[:width-1], '~')
	}
	return string(text)
}
