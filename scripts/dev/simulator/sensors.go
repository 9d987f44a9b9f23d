package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/pulsar-client-go/pulsar"
)

// pulsarTopic is the topic of the sensors that use a Pulsar client.
const pulsarTopic = "temperature"

// reading is the payload of a message. Number counts the readings of one sensor in one run, from 1.
type reading struct {
	Value  float64 `json:"value"`
	Number int     `json:"n"`
	Run    int     `json:"run"`
}

// sendFunc publishes a message and waits for its acknowledgement.
type sendFunc func(payload []byte) error

// sensors are simulated devices that each publish a reading per second.
type sensors struct {
	published atomic.Int64 // acknowledged by the broker
	stop      func()       // waits for the sends in progress
}

// startSensors connects the sensors. A name with a slash is an MQTT topic, and any other a key in pulsarTopic.
// A sensor that cannot publish calls fail.
func startSensors(o options, run int, fail func(error)) (*sensors, error) {
	client, err := newClient(pulsar.ClientOptions{URL: "pulsar://" + o.listen})
	if err != nil {
		return nil, err
	}

	producer, err := client.CreateProducer(pulsar.ProducerOptions{
		Topic:           pulsarTopic,
		DisableBatching: true,
		SendTimeout:     timeout / 3,
	})
	if err != nil {
		return nil, fmt.Errorf("cannot publish to %s: %w", pulsarTopic, err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	s := &sensors{stop: func() { cancel(); running.Wait() }}
	for name, mean := range map[string]float64{
		"home/kitchen/temperature": 21,
		"home/kitchen/humidity":    55,
		"home/bedroom/temperature": 18,
		"home/bedroom/humidity":    48,
		"home/boiler/temperature":  62,
		"home/boiler/pressure":     1.6,
		"garden/soil/moisture":     34,
		"garden/pump/power":        410,
		"freezer":                  -18,
		"greenhouse":               26,
	} {
		running.Go(func() {
			send := func(payload []byte) error {
				_, err := producer.Send(context.Background(), &pulsar.ProducerMessage{Key: name, Payload: payload})
				return err
			}
			if strings.Contains(name, "/") {
				device := mqttDevice{address: o.mqtt, topic: name}
				defer device.close()

				send = device.send
			}

			if err := s.simulate(ctx, mean, run, send); err != nil {
				time.Sleep(time.Second) // if the broker has exited, its log is the better explanation
				fail(fmt.Errorf("the sensor %s cannot publish: %w; see %s", name, err, logFile("broker")))
			}
		})
	}

	return s, nil
}

// simulate publishes values around mean until ctx ends.
func (s *sensors) simulate(ctx context.Context, mean float64, run int, send sendFunc) error {
	phase := rand.Float64() * 2 * math.Pi
	delay := rand.N(time.Second)
	for n := 1; ; n, delay = n+1, time.Second {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(delay):
		}

		value := mean * (1 + 0.1*math.Sin(phase+float64(n)/20) + 0.005*rand.NormFloat64())
		payload, _ := json.Marshal(reading{math.Round(value*100) / 100, n, run}) // a reading is always encodable
		if err := send(payload); err != nil {
			return err
		}

		s.published.Add(1)
	}
}

// mqttDevice is the least MQTT 3.1.1 client that can publish with QoS 1. Its packets must be shorter than 128 bytes.
type mqttDevice struct {
	address, topic string
	conn           net.Conn
}

func (d *mqttDevice) send(payload []byte) (err error) {
	const connect, connack, publishQoS1, puback, level, cleanSession = 0x10, 0x20, 0x32, 0x40, 4, 2
	if d.conn == nil {
		if d.conn, err = net.Dial("tcp", d.address); err != nil {
			return err
		}

		body := slices.Concat(mqttString("MQTT"), []byte{level, cleanSession, 0, 0},
			mqttString(strings.ReplaceAll(d.topic, "/", "-")))
		if err := d.exchange(connect, body, []byte{connack, 2, 0, 0}); err != nil {
			return err
		}
	}

	return d.exchange(publishQoS1, slices.Concat(mqttString(d.topic), []byte{0, 1}, payload), []byte{puback, 2, 0, 1})
}

// exchange sends a packet and expects the response want.
func (d *mqttDevice) exchange(header byte, body, want []byte) error {
	_ = d.conn.SetDeadline(time.Now().Add(timeout)) // on a closed connection, the write fails too
	if _, err := d.conn.Write(append([]byte{header, byte(len(body))}, body...)); err != nil {
		return err
	}

	got := make([]byte, len(want))
	if _, err := io.ReadFull(d.conn, got); err != nil {
		return err
	}

	if !bytes.Equal(got, want) {
		return fmt.Errorf("unexpected MQTT response % x", got)
	}

	return nil
}

func (d *mqttDevice) close() {
	const disconnect = 0xe0
	if d.conn != nil {
		_, _ = d.conn.Write([]byte{disconnect, 0}) // the broker may be gone
		d.conn.Close()
	}
}

func mqttString(s string) []byte {
	return append(binary.BigEndian.AppendUint16(nil, uint16(len(s))), s...)
}
