package main

import (
	"context"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/edge"
	"wayside/uplink"
)

// makeUplink checks everything that the uplink needs, before the broker is opened: the
// broker asks it for the subscriptions that a new topic has from its beginning.
func (b *server) makeUplink() (err error) {
	if b.Uplink.URL == "" {
		return nil
	}
	o := config.UplinkOptions(&b.Config, b.edgeID)
	o.Logger = b.log
	b.uplinkChanged = make(chan struct{}, 1)
	o.OnStateChange = func() {
		select {
		case b.uplinkChanged <- struct{}{}:
		default:
		}
	}
	o.Auth, b.secrets = creds.UplinkAuth(&b.Config, b.log)
	if err := b.readFirst(b.secrets, "the uplink waits for a file, topics are served meanwhile"); err != nil {
		return err
	}
	o.Store = b.store
	if b.uplink, err = uplink.New(o); err != nil {
		return exit.New(exit.Usage, "wrong configuration", "uplink", err.Error())
	}
	return nil
}

// startUplink lets it forward. It stops before the broker does.
func (b *server) startUplink() error {
	if b.uplink == nil {
		b.log.Info("uplink", "state", "off", "routes", len(b.Uplink.Routes), "downlinks", len(b.Uplink.Downlinks))
		return nil
	}
	b.uplink.Start(b.broker)
	b.push("uplink", b.stopUplink)
	b.log.Info("uplink", "state", "on", "target", b.Uplink.URL, "routes", len(b.Uplink.Routes), "downlinks", len(b.Uplink.Downlinks), "edge_id", b.edgeID)
	return nil
}

// uplinkStopTimeout is how long a stop waits for the cloud's receipts. Closing the
// uplink takes at most one second more.
const uplinkStopTimeout = 2 * time.Second

// stopUplink closes the uplink. A cloud that does not answer is not an error: the
// plan of every send was synced before it left, so the next start resends it safely.
func (b *server) stopUplink(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, uplinkStopTimeout)
	defer cancel()
	if b.uplink.Close(ctx) != nil {
		b.log.Info("stopped waiting for the cloud; unconfirmed messages are resent after the next start")
	}
	return nil
}

func (b *server) reserved() func(edge.TopicName) []string {
	if b.uplink == nil {
		return nil
	}
	return b.uplink.InitialSubscriptions
}
