package tty

import (
	"fmt"
	"io"
	"strings"
	"sync"
	"time"
)

const (
	barWidth = 20
	barEvery = 200 * time.Millisecond
)

// Progress shows in one line of a terminal how far long work is. Where standard error is no
// terminal it shows nothing.
type Progress struct {
	what    string
	began   time.Time
	ended   chan struct{}
	drawing sync.WaitGroup

	mu          sync.Mutex
	done, total int64 // in any unit; total is 0 while it is not known
	remark      string
}

// ShowProgress begins; end has to be called before anything else is printed.
func ShowProgress(out io.Writer, what string) *Progress {
	p := &Progress{what: what, began: time.Now(), ended: make(chan struct{})}
	if t := (&terminal{out: Unescaped(out), fd: TerminalOf(out)}); t.fd >= 0 {
		p.drawing.Go(func() { p.draw(t) })
	}
	return p
}

func (p *Progress) draw(t *terminal) {
	const wipe = "\r\x1b[K"
	defer fmt.Fprint(t.out, wipe)
	for {
		width, _ := t.Size()
		fmt.Fprintf(t.out, "%s%.*s", wipe, width-1, p.line(time.Since(p.began)))
		select {
		case <-time.After(barEvery):
		case <-p.ended:
			return
		}
	}
}

func (p *Progress) Set(done, total int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done, p.total = min(done, total), total
}

// Say puts a remark in place of the time that has passed.
func (p *Progress) Say(remark string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.remark = Escape(remark)
}

func (p *Progress) line(passed time.Duration) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	bar, percent := strings.Repeat(" ", int(passed/barEvery%barWidth))+"#", ""
	if p.total > 0 {
		bar, percent = strings.Repeat("#", int(barWidth*p.done/p.total)), fmt.Sprint(100*p.done/p.total, " %")
	}
	remark := p.remark
	if remark == "" {
		remark = passed.Truncate(time.Second).String()
	}
	return fmt.Sprintf("%s [%-*s] %5s  %s", p.what, barWidth, bar, percent, remark)
}

// End takes the line away.
func (p *Progress) End() {
	close(p.ended)
	p.drawing.Wait()
}
