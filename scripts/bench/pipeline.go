package main

import "sync"

// A pipeline adapts a client with blocking receipts to callbacks in send order, and enforces the
// window.
type pipeline struct {
	slots    chan struct{} // holds one token per pending message
	receipts chan receipt
	waiter   sync.WaitGroup
}

type receipt struct {
	wait func() error
	done func(error)
}

func newPipeline() *pipeline {
	p := &pipeline{slots: make(chan struct{}, window), receipts: make(chan receipt, window)}
	p.waiter.Go(func() {
		for r := range p.receipts {
			r.done(r.wait())
			<-p.slots
		}
	})

	return p
}

// enter reserves a slot in the window. The caller must then call add once.
func (p *pipeline) enter() { p.slots <- struct{}{} }

func (p *pipeline) add(wait func() error, done func(error)) { p.receipts <- receipt{wait, done} }

// flush waits for all receipts by acquiring every slot.
func (p *pipeline) flush() {
	for range window {
		p.slots <- struct{}{}
	}

	for range window {
		<-p.slots
	}
}

func (p *pipeline) close() {
	close(p.receipts)
	p.waiter.Wait()
}
