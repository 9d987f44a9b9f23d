package soak

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"time"

	"wayside/edge/frontend/mqtt/mqtttest"
)

// The first levels of the sensor's MQTT topics. Order holds among the readings that share one.
const (
	normalLevel   = "tele"
	alarmLevel    = "alarm" // its route has priority: high
	unroutedLevel = "local"
)

const (
	sensorID      = "sensor"
	expirySeconds = 30 * 24 * 3600
	maxBurst      = 60
)

// A reading is a message of the sensor. Its user property n is its index in sensor.readings.
type reading struct {
	level       string
	packet      mqtttest.Packet
	sent        time.Time // before the first attempt
	acked       time.Time
	inBackup    bool // a restore may repeat it
	rolledBack  bool // a restore may have lost it
	mayDrop     bool // it was in a store that overflowed
	mayBeUnsure bool // the link was up meanwhile, so a gap record may list it although it has arrived
}

// properties returns the properties that the reading must have in the cloud, apart from those of the uplink.
func (r *reading) properties() map[string]string {
	all := map[string]string{"mqtt.client": sensorID, "mqtt.qos": fmt.Sprint(r.packet.QoS)}
	for _, p := range r.packet.Properties {
		if p.ID == mqtttest.MessageExpiry {
			all["mqtt.expiry"] = fmt.Sprint(p.Int)
		} else {
			all[p.Key] = p.Text
		}
	}

	return all
}

// A sensor publishes bursts of readings in a persistent session. It completes an interrupted burst on its next
// connection, so with QoS 2 the broker stores every reading exactly once.
type sensor struct {
	addr       string
	rng        *rand.Rand
	extraLevel string // if set, a part of the readings have this first level

	readings []*reading
	burst    []*reading // not completed yet
}

func (s *sensor) newReading(qos byte) *reading {
	n := len(s.readings)
	r := &reading{level: normalLevel, sent: time.Now()}
	switch draw := s.rng.IntN(100); {
	case draw < 1:
		r.level = alarmLevel
	case draw < 5:
		r.level = unroutedLevel
	case draw < 35 && s.extraLevel != "":
		r.level = s.extraLevel
	}

	const format = `{"battery":%d,"humidity":%.2f,"linkquality":%d,"pressure":%.1f,"temperature":%.2f,` +
		`"power_outage_count":3,"update":{"state":"idle"},"count":%d}`
	r.packet = mqtttest.Packet{
		Type: mqtttest.PUBLISH, ID: uint16(n%65535 + 1), QoS: qos,
		Topic: fmt.Sprintf("%s/room-%d/SENSOR", r.level, s.rng.IntN(40)),
		Payload: fmt.Sprintf(format,
			s.rng.IntN(100), 100*s.rng.Float64(), s.rng.IntN(256), 950+100*s.rng.Float64(), 30*s.rng.Float64(), n),
		Properties: mqtttest.Properties{mqtttest.User("n", strconv.Itoa(n))},
	}
	if s.rng.IntN(10) == 0 {
		r.packet.Properties = append(r.packet.Properties, mqtttest.MessageExpiry.Int(expirySeconds))
	}

	if n%4000 == 1500 { // too large for a batch
		r.packet.Payload += strings.Repeat(" ", 64<<10)
	}

	s.readings = append(s.readings, r)

	return r
}

// publish connects, and publishes bursts for as long as more returns true.
func (s *sensor) publish(qos byte, more func() bool) error {
	c, err := mqtttest.Dial(s.addr, mqtttest.V5)
	if err != nil {
		return err
	}
	defer c.Close()

	persistent := mqtttest.Properties{mqtttest.SessionExpiry.Int(expirySeconds)}
	if _, err := c.Handshake(mqtttest.Packet{ClientID: sensorID, Properties: persistent}); err != nil {
		return err
	}

	for {
		if err := s.completeBurst(c); err != nil || !more() {
			return err
		}

		for range 1 + s.rng.IntN(maxBurst) {
			s.burst = append(s.burst, s.newReading(qos))
		}
	}
}

// completeBurst sends the readings that are not acknowledged, and then releases those with QoS 2.
func (s *sensor) completeBurst(c *mqtttest.Conn) error {
	var unacked []*reading
	var publishes, releases []mqtttest.Packet
	for _, r := range s.burst {
		if r.acked.IsZero() {
			unacked = append(unacked, r)
			publishes = append(publishes, r.packet)
			r.packet.Dup = true
		}

		if r.packet.QoS == 2 {
			releases = append(releases, mqtttest.Packet{Type: mqtttest.PUBREL, ID: r.packet.ID})
		}
	}

	if err := c.Send(publishes...); err != nil {
		return err
	}

	for _, r := range unacked {
		const firstFailureCode = 0x80
		p, err := c.Next()
		if err != nil {
			return err
		}

		if p.ID != r.packet.ID || p.Reason >= firstFailureCode {
			return fmt.Errorf("%w: %v in reply to %v", mqtttest.ErrInvalid, p, r.packet)
		}

		r.acked = time.Now()
	}

	if err := c.Send(releases...); err != nil {
		return err
	}

	for range releases {
		if _, err := c.Next(); err != nil {
			return err
		}
	}

	s.burst = nil

	return nil
}
