package gateway

import (
	"fmt"
	"net/http"
	"time"

	"wayside/scripts/e2e/harness"
	"wayside/uplink/api"
)

const (
	// meterName is the name of a stream, of its MQTT topic, of its route and of its cloud topic.
	meterName = "power"
	// queuePadding is added to the messages of padded streams. A backlog of a few seconds is then compressed.
	queuePadding = smallMessage - 100
)

// meterStream returns the bystander whose queue is compressed throughout the disturbances.
func meterStream(s *site) *stream {
	return &stream{
		name: meterName, interval: 40 * time.Millisecond, publish: s.mqttPublisher("mqtt", meterName, 1),
		target: meterName, filtered: true, padded: true,
	}
}

// holdCompressedQueue pauses the meter's route, and waits until its queue is compressed. Unlike an outage, that leaves
// the link to the steps. The returned function resumes the route.
func (s *site) holdCompressedQueue() (resume func()) {
	request := fmt.Sprintf(`{"route": %q}`, meterName)
	s.check(s.admin(http.MethodPost, "wayside/uplink/pause", request, nil))

	var queue api.TopicStatus
	isCompressed := func() bool {
		queue = s.meterQueue()
		return queue.Unread == 0 && queue.Backlog*queuePadding-queue.BacklogBytes > 32<<10
	}
	if !s.eventually(harness.Timeout, isCompressed) {
		s.failf("the queue is not compressed: %d messages take %d bytes", queue.Backlog, queue.BacklogBytes)
	}

	return func() {
		queue = s.meterQueue()
		s.logf("the compressed queue has %d messages in %d bytes", queue.Backlog, queue.BacklogBytes)
		s.check(s.admin(http.MethodPost, "wayside/uplink/resume", request, nil))
	}
}

// meterQueue returns the status of the meter's queue, or the zero value if the report omits it.
func (s *site) meterQueue() api.TopicStatus {
	var status struct{ Sections struct{ Uplink api.Status } }
	s.check(s.admin(http.MethodGet, "wayside/status", "", &status))

	for _, queue := range status.Sections.Uplink.Topics {
		if queue.Route == meterName && queue.Backlog > 0 {
			return queue
		}
	}

	return api.TopicStatus{}
}
