package messages

import (
	"context"
	"errors"
	"testing"

	"github.com/apache/pulsar-client-go/pulsar"
)

// silentCloud is a client whose requests call wait.
type silentCloud struct {
	pulsar.Client
	wait func()
}

func (c silentCloud) TopicPartitions(string) ([]string, error) {
	c.wait()
	return nil, nil
}

func TestFleetIsInterruptedWhileTheCloudDoesNotAnswer(t *testing.T) {
	ctx, interrupt := context.WithCancel(t.Context())
	r := fleetReader{client: silentCloud{wait: func() { interrupt(); <-t.Context().Done() }}}
	if err := r.catchUp(ctx); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want a cancellation", err)
	}
}
