package pulsar

import (
	"context"
	"errors"

	"wayside/edge"
)

// maxTries limits the attempts of acquireWithLivenessCheck, in case a topic is unloaded repeatedly
// or one dead holder follows another.
const maxTries = 16

// acquireWithLivenessCheck calls try to acquire a producer name or exclusive access. If another
// client holds it, that client is pinged; if it does not respond, it is disconnected and try is
// called again. It also retries if the topic was unloaded meanwhile.
func (s *session) acquireWithLivenessCheck(ctx context.Context, try func() error) (err error) {
	for range maxTries {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err = try()
		var inUse *edge.InUseError
		switch {
		case errors.As(err, &inUse):
			if inUse.Holder == nil || inUse.Holder.Alive(ctx) {
				return err
			}
		case !errors.Is(err, edge.ErrUnloaded):
			return err
		}
	}
	return err
}
