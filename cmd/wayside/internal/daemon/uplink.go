package daemon

import (
	"context"
	"fmt"
	"time"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/units"
	"wayside/edge"
	"wayside/uplink"
	"wayside/uplink/api"
)

// newUplink checks everything that the uplink needs, before the broker is opened: the
// broker asks it for the subscriptions that a new topic has from its beginning.
func (b *server) newUplink() (err error) {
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
	o.Auth, b.uplinkFiles = creds.UplinkAuth(&b.Config, b.log)
	if err := b.loadFiles(b.uplinkFiles, "the uplink waits for a file, topics are served meanwhile"); err != nil {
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

func (b *server) uplinkSubscriptions() func(edge.TopicName) []string {
	if b.uplink == nil {
		return nil
	}
	return b.uplink.InitialSubscriptions
}

// maxUplinkTopics bounds the topics of the uplink that are told by name: in the status the
// worst of them, in the metrics all or none.
const maxUplinkTopics = 100

// uplinkStatus returns the uplink section of the status.
func (b *server) uplinkStatus() *api.Status {
	if b.uplink == nil {
		return &api.Status{State: api.Off, EdgeID: b.edgeID, Routes: len(b.Uplink.Routes), Topics: []api.TopicStatus{}, Downlinks: []api.DownlinkStatus{}, ByRoute: []api.RouteStatus{}}
	}
	st := b.uplink.Status()
	r := st.Report(maxUplinkTopics)
	r.EdgeID, r.Credentials = b.edgeID, b.uplinkCredentialWarnings(&st)
	return r
}

// DescribeOrphanedRoute says of a route that is no more what to do about it.
func DescribeOrphanedRoute(f api.OrphanedRoute) string {
	return fmt.Sprintf("route %s is no longer configured and holds %s (%s) in %s: wayside uplink routes delete %s",
		f.Name, units.Count(int(f.Messages), "message"), units.HumanBytes(f.Bytes), units.Count(f.Topics, "topic"), f.Name)
}
