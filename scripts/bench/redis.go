package main

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/gomodule/redigo/redis"
)

// redisDriver uses one Redis stream per topic and one consumer group per subscription.
type redisDriver struct {
	address string
	names   atomic.Int64 // numbers the consumers, whose names must be unique in a group
}

const (
	redisTimeout = 30 * time.Second
	redisRead    = 100             // maximum messages per read
	redisBlock   = time.Second / 2 // how long a read blocks
	redisField   = "d"             // the entry field that holds the payload
)

func (d *redisDriver) connect() (redis.Conn, error) {
	return redis.Dial("tcp", d.address, redis.DialConnectTimeout(redisTimeout), redis.DialReadTimeout(redisTimeout),
		redis.DialWriteTimeout(redisTimeout))
}

func (d *redisDriver) prepare(t topic) error {
	c, err := d.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	for _, s := range t.subscriptions {
		if _, err := c.Do("XGROUP", "CREATE", t.name, s, "0", "MKSTREAM"); err != nil {
			return err
		}
	}

	return nil
}

func (d *redisDriver) drop(t topic) error {
	c, err := d.connect()
	if err != nil {
		return err
	}
	defer c.Close()

	_, err = c.Do("DEL", t.name)

	return err
}

func (d *redisDriver) open(t topic, _ int) (publisher, error) {
	c, err := d.connect()
	if err != nil {
		return nil, err
	}

	p := &redisPublisher{conn: c, topic: t.name, pipeline: newPipeline(), queue: make(chan redisSend, window)}
	p.writer.Go(p.write)

	return p, nil
}

type redisPublisher struct {
	conn     redis.Conn
	topic    string
	pipeline *pipeline
	queue    chan redisSend
	writer   sync.WaitGroup
}

type redisSend struct {
	payload []byte
	done    func(error)
}

func (p *redisPublisher) publish(payload []byte) error {
	_, err := p.conn.Do("XADD", p.topic, "*", redisField, payload)
	return err
}

func (p *redisPublisher) send(payload []byte, done func(error)) {
	p.pipeline.enter()
	p.queue <- redisSend{payload, done}
}

// write sends queued messages, and flushes whenever the queue is empty.
func (p *redisPublisher) write() {
	for s := range p.queue {
		err := p.conn.Send("XADD", p.topic, "*", redisField, s.payload)
		if err == nil && len(p.queue) == 0 {
			err = p.conn.Flush()
		}

		p.pipeline.add(func() error {
			if err != nil {
				return err
			}

			_, err := p.conn.Receive()

			return err
		}, s.done)
	}
}

func (p *redisPublisher) flush() error {
	p.pipeline.flush()
	return nil
}

func (p *redisPublisher) close() {
	close(p.queue)
	p.writer.Wait()
	p.pipeline.close()
	p.conn.Close()
}

func (d *redisDriver) consume(t topic, subscription string, prefetch int, handle func([]byte)) (consumer, error) {
	conn, err := d.connect()
	if err != nil {
		return nil, err
	}

	c := &redisConsumer{
		conn:  conn,
		topic: t.name,
		group: subscription,
		name:  fmt.Sprintf("c%d", d.names.Add(1)),
		count: min(prefetch, redisRead),
	}
	c.reader.Go(func() { c.failure = c.read(handle) })

	return c, nil
}

type redisConsumer struct {
	conn               redis.Conn
	topic, group, name string
	count              int // messages per read
	closing            atomic.Bool
	reader             sync.WaitGroup
	failure            error
}

// read consumes messages and acknowledges each read with one XACK, as is usual for Redis.
func (c *redisConsumer) read(handle func([]byte)) error {
	for !c.closing.Load() {
		response, err := redis.Values(c.conn.Do("XREADGROUP", "GROUP", c.group, c.name, "COUNT", c.count,
			"BLOCK", redisBlock.Milliseconds(), "STREAMS", c.topic, ">"))
		if errors.Is(err, redis.ErrNil) {
			continue
		}

		if err != nil {
			return err
		}

		entries, err := redisEntries(response)
		if err != nil {
			return err
		}

		ack := redis.Args{c.topic, c.group}
		for _, e := range entries {
			handle(e.payload)
			ack = append(ack, e.id)
		}

		if _, err := c.conn.Do("XACK", ack...); err != nil {
			return err
		}
	}

	return nil
}

func (c *redisConsumer) close() error {
	c.closing.Store(true)
	c.reader.Wait()
	c.conn.Close()
	return c.failure
}

type redisEntry struct{ id, payload []byte }

// redisEntries parses an XREADGROUP reply for one stream: [[name, [[id, [field, value]], ...]]].
func redisEntries(response []any) ([]redisEntry, error) {
	if len(response) != 1 {
		return nil, fmt.Errorf("reply has %d streams, want 1", len(response))
	}

	stream, err := redis.Values(response[0], nil)
	if err != nil || len(stream) != 2 {
		return nil, fmt.Errorf("stream has %d elements, want 2: %v", len(stream), err)
	}

	list, err := redis.Values(stream[1], nil)
	if err != nil {
		return nil, err
	}

	entries := make([]redisEntry, len(list))
	for i, one := range list {
		entry, err := redis.Values(one, nil)
		if err != nil || len(entry) != 2 {
			return nil, fmt.Errorf("entry has %d elements, want 2: %v", len(entry), err)
		}

		fields, err := redis.ByteSlices(entry[1], nil)
		if err != nil || len(fields) != 2 {
			return nil, fmt.Errorf("entry has %d fields and values, want 2: %v", len(fields), err)
		}

		id, err := redis.Bytes(entry[0], nil)
		if err != nil {
			return nil, err
		}

		entries[i] = redisEntry{id, fields[1]}
	}

	return entries, nil
}
