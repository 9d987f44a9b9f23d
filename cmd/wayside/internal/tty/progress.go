package tty

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"
)

const (
	barWidth       = 20
	redrawInterval = 200 * time.Millisecond
)

// Progress is a one-line progress bar. It prints nothing unless the output is a terminal.
type Progress struct {
	label   string
	start   time.Time
	stopped chan struct{}
	drawing sync.WaitGroup

	mu          sync.Mutex
	done, total int64 // Any unit will do. An unknown total is 0.
	status      string
}

// StartProgress starts drawing a bar. The caller must call Stop before it prints anything else.
func StartProgress(out io.Writer, label string) *Progress {
	p := &Progress{label: label, start: time.Now(), stopped: make(chan struct{})}
	if IsTerminal(out) {
		p.drawing.Go(func() { p.draw(Unescaped(out)) })
	}

	return p
}

func (p *Progress) draw(out io.Writer) {
	const wipe = "\r\x1b[K"
	defer fmt.Fprint(out, wipe)

	for {
		fmt.Fprintf(out, "%s%.*s", wipe, terminalWidth(out)-1, p.line(time.Since(p.start)))

		select {
		case <-time.After(redrawInterval):
		case <-p.stopped:
			return
		}
	}
}

// Set updates the completed and the total amount of work.
func (p *Progress) Set(done, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.done = min(done, total)
	p.total = total
}

// SetStatus displays text instead of the elapsed time.
func (p *Progress) SetStatus(status string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.status = Escape(status)
}

func (p *Progress) line(elapsed time.Duration) string {
	p.mu.Lock()
	defer p.mu.Unlock()

	bar := strings.Repeat(" ", int(elapsed/redrawInterval%barWidth)) + "#"
	percent := ""
	if p.total > 0 {
		bar = strings.Repeat("#", int(barWidth*p.done/p.total))
		percent = fmt.Sprint(100*p.done/p.total, " %")
	}

	status := p.status
	if status == "" {
		status = elapsed.Truncate(time.Second).String()
	}

	return fmt.Sprintf("%s [%-*s] %5s  %s", p.label, barWidth, bar, percent, status)
}

// Stop erases the bar.
func (p *Progress) Stop() {
	close(p.stopped)
	p.drawing.Wait()
}
