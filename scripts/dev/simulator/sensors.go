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
)

// reading is the payload of a message. Number counts the readings of one sensor in one run, from 1.
type reading struct {
	Value  float64 `json:"value"`
	Number int     `json:"n"`
	Run    int     `json:"run"`
}

// sensors are simulated devices that each publish a reading per second.
type sensors struct {
	published atomic.Int64 // acknowledged by the broker
	stop      func()       // waits for the sends in progress
}

// startSensors starts sensors that publish to the MQTT broker at address. A sensor that cannot publish calls fail.
func startSensors(address string, run int, fail func(error)) *sensors {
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
		"home/garden/moisture":     34,
		"home/pump/power":          410,
		"home/freezer/temperature": -18,
		"home/attic/temperature":   26,
	} {
		running.Go(func() {
			device := &mqttDevice{address: address, topic: name}
			defer device.close()

			if err := s.simulate(ctx, mean, run, device); err != nil {
				time.Sleep(time.Second) // if the broker has exited, its log is the better explanation
				fail(fmt.Errorf("the sensor %s cannot publish: %w; see %s", name, err, logFile("broker")))
			}
		})
	}

	return s
}

// simulate publishes values around mean until ctx ends.
func (s *sensors) simulate(ctx context.Context, mean float64, run int, device *mqttDevice) error {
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
		if err := device.send(payload); err != nil {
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
