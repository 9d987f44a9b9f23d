package main

import (
	"context"
	"sync"
)

// followIssuer keeps the set fresh while the broker runs.
func (b *server) followIssuer() error {
	k := b.doorway.JWKS
	if k == nil {
		return nil
	}
	k.Load(b.store)
	ctx, cancel := context.WithCancel(context.Background())
	var following sync.WaitGroup
	following.Go(func() { k.Run(ctx, b.store) })
	b.push("key set", func(context.Context) error {
		cancel()
		following.Wait()
		return nil
	})
	return nil
}
