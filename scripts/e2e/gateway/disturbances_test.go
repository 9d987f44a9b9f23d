package gateway

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"wayside/edge/frontend/mqtt/mqtttest"
	pb "wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

// A disturbance is a misbehaving client or an injected fault. It takes its random parameters from the actor.
type disturbance struct {
	name     string
	run      func(a *actor)
	floods   bool // It is a hostile flood of connections, requests or data, during which floodPatience applies.
	abandons bool // It leaves stored objects behind, so health may still report full memory or a full disk afterwards.
}

// clientDisturbances returns the disturbances that clients cause, in groups. Each group is equally likely to be chosen.
func clientDisturbances() [][]disturbance {
	connections := []disturbance{{name: "stalled handshakes on all listeners", run: stallHandshakes, floods: true}}
	var uploads, backlogs, readers []disturbance
	intrusions := []disturbance{
		{name: "the bystanders' MQTT client IDs are taken", run: takeClientIDs},
		{name: "the bystanders' Kafka group is taken", run: takeGroup},
		{name: "a user with a will is revoked", run: revokeUserWithWill},
	}
	for _, p := range protocols() {
		of := func(name string, run func(*actor, protocol)) disturbance {
			return disturbance{name: p.name + ": " + name, run: func(a *actor) { run(a, p) }}
		}
		flood := func(name string, run func(*actor, protocol)) disturbance {
			d := of(name, run)
			d.floods = true
			return d
		}
		connections = append(connections, flood("idle connections", holdConnections),
			flood("wrong passwords", guessPasswords), flood("garbage", sendGarbage))
		uploads = append(uploads, of("slow uploads", uploadSlowly), flood("large messages", publishLarge))
		backlogs = append(backlogs, flood("a backlog", buildBacklog))
		readers = append(readers, flood("consumers that never read or acknowledge", consumeNothing))
		if p.name != "MQTT" { // without an ACL file, any MQTT role may use all MQTT topics
			intrusions = append(intrusions, of("publishes without permission", publishWithoutPermission))
		}
	}

	sessions := []disturbance{
		{name: "MQTT: absent subscribers", run: abandonSubscribers, floods: true, abandons: true},
		{name: "MQTT: absent subscribers and a kill", run: abandonSubscribersAndKill, floods: true, abandons: true},
		{name: "MQTT: an absent subscriber of retained updates", run: updateRetained, floods: true, abandons: true},
		{name: "MQTT: abandoned wills", run: abandonWills, floods: true, abandons: true},
		{name: "MQTT: filters that are expensive to match", run: matchExpensively, floods: true},
	}

	return [][]disturbance{
		connections, uploads, backlogs, readers, intrusions, sessions, objectFloods(), objectFloods(),
	}
}

// drawEvents chooses the faults of the broker, its link and its disk at random. It chooses at most one restart, because
// a restart would end a stall before the test detects it.
func drawEvents(rng *rand.Rand, cfg settings) []disturbance {
	kill := disturbance{name: "kill", run: func(a *actor) { a.restart(syscall.SIGKILL) }}
	restart := disturbance{name: "restart", run: func(a *actor) { a.restart(syscall.SIGTERM) }}
	all := []disturbance{
		pick(rng, kill, kill, restart),
		{name: "reloads", run: reloadRepeatedly},
		{name: "cloud outage", run: cutLink},
	}
	if cfg.diskMiB > 0 {
		all = append(all, disturbance{name: "another program fills the disk", run: fillDisk})
	}

	return slices.DeleteFunc(all, func(disturbance) bool { return rng.IntN(2) == 0 })
}

func reloadRepeatedly(a *actor) {
	for pause(a.ctx, time.Second) {
		a.processMu.RLock()
		a.check(a.reload())
		a.processMu.RUnlock()
	}
}

func cutLink(a *actor) {
	defer a.beginOutage()()

	<-a.ctx.Done()
}

// beginOutage holds the link down until the returned function is called.
func (a *actor) beginOutage() (end func()) {
	a.cloud.interrupted.Store(true)
	a.cloud.outages.Add(1)
	a.check(a.cloud.link.SetMode(pick(a.rng, wiretest.Reset, wiretest.Stall)))

	return func() {
		if a.cloud.outages.Add(-1) == 0 {
			a.check(a.cloud.link.SetMode(wiretest.Pass))
		}
	}
}

func fillDisk(a *actor) {
	defer a.takeDisk()()

	<-a.ctx.Done()
}

// takeDisk fills the disk with a file, until the returned function is called.
func (a *actor) takeDisk() (free func()) {
	a.diskTaken.Store(true)
	path := filepath.Join(a.data, a.name(0, 0))
	if err := os.WriteFile(path, make([]byte, a.diskMiB<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
		a.failf("filling the disk: %v", err)
	}

	return func() {
		a.check(os.Remove(path))
		a.diskTaken.Store(false)
	}
}

// These are the targets of misbehaving publishers.
func plainTarget() target {
	return target{"a topic without subscriptions", "noise/local/data", "data/x"}
}
func routedTarget() target { return target{"a routed topic", "noise/up/bulk", "bulk/x"} }
func ruledTarget() target  { return target{"the source of a rule", "noise/local/raw", "raw/x"} }
func cappedTarget() target { return target{"a topic with a quota", "noise/capped/frames", "camera/x"} }
func unreadTarget() target {
	return target{"a topic without its consumer", "noise/local/archive", "archive/x"}
}

// maybeUnauthorized lets one in four actors use a role without permissions.
func (a *actor) maybeUnauthorized() {
	if a.rng.IntN(4) == 0 {
		a.user = nobody
	}
}

func (a *actor) describe(format string, args ...any) {
	a.t.Helper()
	a.logf("  step %d as %s: %s", a.index, a.user, fmt.Sprintf(format, args...))
}

func stallHandshakes(a *actor) {
	n := a.between(60, 200)
	a.describe("%d on each listener", n)
	beginnings := map[string]string{
		"pulsar": "\x00\x00\xf0\x04\x00\x00\xf0\x00\x08\x02",
		"mqtt":   "\x10\xff\xff\x03",
		"kafka":  "\x00\x00\xf0\x00\x00\x12",
	}
	for _, listener := range listenerNames() {
		beginning, ok := beginnings[listener]
		switch {
		case strings.HasSuffix(listener, "_tls"), listener == "mqtt_wss":
			beginning = "\x16\x03\x01\x3f\xff"
		case !ok:
			beginning = "GET / HTTP/1.1\r\nHost: "
		}

		request := []byte(beginning + strings.Repeat("x", a.between(0, 15_000)))
		a.parallel(n, func(int) {
			a.persist(listener, nil, func(c *conn) error { return errors.Join(c.call(request), errRepeat) })
		})
	}
}

// errRepeat makes actor.persist retry with a new connection.
var errRepeat = errors.New("repeat")

func holdConnections(a *actor, p protocol) {
	const workers = 8
	a.maybeUnauthorized()
	n := a.between(500, 1500)
	a.describe("%d connections", n)
	a.parallel(workers, func(int) {
		for range n / workers {
			_, _ = a.open(p.listener, p.login(a.user, password)) // refusals are expected
		}
	})
}

// guessPasswords keeps the broker checking slow hashes. It repeats two passwords per user at most, which stays below
// the limit on guessing; guessAtAdministrator exceeds that.
func guessPasswords(a *actor, p protocol) {
	n := a.between(100, 400)
	a.describe("%d at a time", n)
	a.parallel(n, func(i int) {
		a.persist(p.listener, p.login(fmt.Sprint("guest-", i%guests), a.name(i, 0)),
			func(*conn) error { return errRepeat })
	})
}

func sendGarbage(a *actor, p protocol) {
	for pause(a.ctx, 10*time.Millisecond) {
		message := p.message(a.user, plainTarget(), 0, a.payload(a.between(0, 2000)))
		for range a.between(1, 4) {
			message[a.rng.IntN(min(len(message), 80))] = byte(a.rng.Uint32())
		}

		if c, err := a.open(p.listener, p.producer(a.user, plainTarget())); err == nil {
			_ = c.send(message) // the broker may have closed the connection
			_ = c.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
			_, _ = c.Read(make([]byte, 1))
			c.Close()
		}
	}
}

func uploadSlowly(a *actor, p protocol) {
	a.maybeUnauthorized()
	n := pick(a.rng, 1, 3, 20)
	size := a.largeSize(1 << 20)
	perTick := pick(a.rng, 1, 1000, 12_000)
	a.describe("%d of %d bytes, at %d bytes per second", n, size, 10*perTick)
	message := p.message(a.user, plainTarget(), 0, a.payload(size))
	head := pick(a.rng, 300, size/2, size-1000)
	a.parallel(n, func(int) {
		a.persist(p.listener, p.producer(a.user, plainTarget()), func(c *conn) error {
			err := c.send(message[:head])
			for piece := range slices.Chunk(message[head:], perTick) {
				if err != nil || !pause(a.ctx, 100*time.Millisecond) {
					break
				}

				_, err = c.Write(piece)
			}

			a.sent.Add(int64(size - head))

			return err
		})
	})
}

// publish starts connections that each send count messages without waiting for acknowledgements.
func (a *actor) publish(p protocol, to target, connections, count, size int, interval time.Duration) {
	a.describe("%d connections, each %d messages of %d bytes to %s", connections, count, size, to.name)
	if size > smallMessage && (to == routedTarget() || to == ruledTarget()) {
		a.cloud.interrupted.Store(true)
	}

	payload := a.payload(size)
	a.parallel(connections, func(int) {
		n := 0
		a.persist(p.listener, p.producer(a.user, to), func(c *conn) error {
			c.discardResponses()

			for ; n < count && pause(a.ctx, interval); n++ {
				if err := c.send(p.message(a.user, to, n, payload)); err != nil {
					return err
				}
			}

			return nil
		})
	})
}

// largeSize returns a size from least to nearly limits.message_size.
func (a *actor) largeSize(least int) int { return a.between(least, 5_000_000) }

func publishLarge(a *actor, p protocol) {
	connections := a.between(1, 6)
	to := pick(a.rng, plainTarget(), routedTarget(), ruledTarget(), cappedTarget())
	a.publish(p, to, connections, 18/connections, a.largeSize(2<<20), time.Second)
}

// buildBacklog publishes more data than the store can hold to a topic whose backlog is not being consumed.
func buildBacklog(a *actor, p protocol) {
	to := pick(a.rng, routedTarget(), ruledTarget(), unreadTarget(), cappedTarget())
	connections := pick(a.rng, 1, 4, 30)
	size := pick(a.rng, 20_000, 60_000, 700_000)
	total := max(min(a.quotaMiB, 64), a.diskMiB) * 3 / 2 << 20
	a.publish(p, to, connections, total/size/connections+1, size, 0)
	if to == routedTarget() || to == ruledTarget() {
		cutLink(a)
	}
}

func consumeNothing(a *actor, p protocol) {
	n := pick(a.rng, 1, 10, 80)
	reads := a.rng.IntN(2) == 0
	a.describe("%d consumers; they read: %v", n, reads)
	a.parallel(n, func(i int) {
		a.persist(p.listener, p.consumer(a.user, plainTarget(), a.name(i, 0)), func(c *conn) error {
			if reads {
				c.discardResponses()
			}

			return nil
		})
	})
	size := pick(a.rng, 100, 10_000, 1_000_000)
	count := min(4000, (200<<20)/n/size+1, (20<<20)/size)
	a.publish(p, plainTarget(), 1, count, size, 10*time.Second/time.Duration(count))
}

func publishWithoutPermission(a *actor, p protocol) {
	if a.rng.IntN(2) == 1 || a.defaults {
		a.user = nobody
	}

	to := target{
		"a bystander's topic",
		pick(a.rng, "site/local/pulsar", "site/local/kafka", "site/local/http", "site/up/mqtt"),
		"tele/pump",
	}
	a.publish(p, to, 2, 2000, 100, 5*time.Millisecond)
}

// takeClientIDs connects with the current and future client IDs of the bystanders.
func takeClientIDs(a *actor) {
	a.user = nobody
	ids := []string{"valve", "meter"}
	next := numbered("device-")

	for range 60 {
		ids = append(ids, next())
	}

	for _, id := range ids {
		if c, err := a.open("mqtt", script{mqttFrame(persistentSession(a.user, id))}); err == nil {
			c.Close()
		}
	}
}

func joinGroupRequest(group, protocolType string, topics []string, userData []byte) []byte {
	metadata := kmsg.ConsumerMemberMetadata{Topics: topics, UserData: userData}

	return kafkaFrame(&kmsg.JoinGroupRequest{
		Version:                2,
		Group:                  group,
		SessionTimeoutMillis:   60_000,
		RebalanceTimeoutMillis: 60_000,
		ProtocolType:           protocolType,
		Protocols:              []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: metadata.AppendTo(nil)}},
	})
}

// takeGroup joins the bystanders' group, and creates a subscription with the name that stores its offsets.
func takeGroup(a *actor) {
	a.persist("pulsar", pulsarProtocol().login(a.user, password), func(c *conn) error {
		return c.call(pulsarFrame(subscribeCommand("noise/local/idle", "kafka."+kafkaGroup, 0, true)))
	})
	join := joinGroupRequest(kafkaGroup, pick(a.rng, "consumer", "connect"), nil, nil)
	a.persist("kafka", kafkaProtocol().login(nobody, password), func(c *conn) error {
		return errors.Join(c.call(join), errRepeat)
	})
}

// revokeUserWithWill sets a delayed will on a bystander's MQTT topic, and revokes its user before the will is due.
func revokeUserWithWill(a *actor) {
	a.user = fmt.Sprint("leaver-", a.index)
	connect := persistentSession(a.user, a.name(0, 0))
	connect.Will = &mqtttest.Packet{
		Topic:      "site/valve",
		Payload:    "open",
		QoS:        1,
		Properties: mqtttest.Properties{mqtttest.WillDelay.Int(uint32(a.between(6, 9)))},
	}
	a.processMu.RLock() // a restart would publish the will while it is still permitted
	defer a.processMu.RUnlock()

	if c, err := a.open("mqtt", script{mqttFrame(connect)}); err == nil {
		defer c.Close()
	}

	a.check(a.revoke(a.user))
}

// abandon opens n MQTT connections, runs a script on each, and closes it. It returns when all are done.
func (a *actor) abandon(n int, requests func(i int) script) {
	const workers = 32
	done := make(chan struct{}, workers)
	a.parallel(workers, func(worker int) {
		for i := worker; i < n && a.ctx.Err() == nil; i += workers {
			if c, err := a.open("mqtt", requests(i)); err == nil {
				c.Close()
			}
		}

		done <- struct{}{}
	})

	for range workers {
		<-done
	}
}

func abandonSubscribers(a *actor) {
	n := a.between(800, 5500)
	form := pick(a.rng, "data/#", "data/+", "$share/NAME/data/#")
	a.describe("%d sessions on %s", n, form)
	a.abandon(n, func(i int) script {
		subscribe := subscribePacket(strings.ReplaceAll(form, "NAME", a.name(i, 0)), byte(1+i%2))
		if i%3 == 0 {
			subscribe.Filters = append(subscribe.Filters, mqtttest.Filter{Topic: "data/" + a.name(i, 0), Options: 1})
		}

		return script{mqttFrame(persistentSession(a.user, a.name(i, 0))), mqttFrame(subscribe)}
	})
	a.publish(mqttProtocol(), plainTarget(), 1, a.between(500, 2000), a.between(50, 2000), 0)
}

func abandonSubscribersAndKill(a *actor) {
	abandonSubscribers(a)
	if pause(a.ctx, 2*time.Second) {
		a.restart(syscall.SIGKILL)
	}
}

// updateRetained fragments the store: it interleaves queued messages, which stay, with retained messages that are soon
// replaced.
func updateRetained(a *actor) {
	topics := a.between(300, 2500)
	payload := string(a.payload(a.between(4000, 12_000)))
	a.describe("%d topics, %d bytes each", topics, len(payload))
	a.abandon(1, func(int) script {
		return script{mqttFrame(persistentSession(a.user, a.name(0, 0))), mqttFrame(subscribePacket("data/#", 1))}
	})
	a.flood(mqttProtocol(), 1, 8000, func(n int) []byte {
		p := publishPacket("data/"+a.name(n%topics, 0), n, 1, payload)
		p.Retain = true
		return mqttFrame(p)
	})
}

// matchExpensively subscribes to filters that differ from a topic only in their last level, and publishes on that
// topic.
func matchExpensively(a *actor) {
	wildcards := a.between(6, 9)
	tail := strings.Repeat("/a", a.between(20, 100))
	a.describe("%d filters of %d levels", 1<<wildcards, wildcards+len(tail)/2)
	a.flood(mqttProtocol(), 1, 1<<wildcards+20_000, func(n int) []byte {
		if n >= 1<<wildcards {
			return mqttFrame(publishPacket("data"+strings.Repeat("/a", wildcards)+tail+"/x", n, 0, "1"))
		}

		levels := strings.NewReplacer("0", "/a", "1", "/+").Replace(fmt.Sprintf("%0*b", wildcards, n))

		return mqttFrame(subscribePacket("data"+levels+tail+"/y", 0))
	})
}

func abandonWills(a *actor) {
	a.maybeUnauthorized()
	n := a.between(300, 1200)
	payload := string(a.payload(a.between(10_000, 65_000)))
	a.describe("%d wills of %d bytes", n, len(payload))
	a.abandon(n, func(i int) script {
		connect := persistentSession(a.user, a.name(i, 0))
		connect.Will = &mqtttest.Packet{
			Topic:      "data/will",
			Payload:    payload,
			Properties: mqtttest.Properties{mqtttest.WillDelay.Int(3000)},
		}

		return script{mqttFrame(connect)}
	})
}

// flood sends count requests, divided among the connections, without waiting for responses.
func (a *actor) flood(p protocol, connections, count int, request func(n int) []byte) {
	a.parallel(connections, func(i int) {
		n := i * count / connections
		a.persist(p.listener, p.login(a.user, password), func(c *conn) error {
			c.discardResponses()

			for ; n < (i+1)*count/connections; n++ {
				if err := c.send(request(n)); err != nil {
					return err
				}
			}

			return nil
		})
	})
}

// An object is something that a client creates with one request. Its name has a random size, up to maxSize bytes.
type object struct {
	protocol protocol
	name     string
	stored   bool // it outlives its connection
	maxSize  int
	request  func(a *actor, n int, name string) []byte
}

// objectFloods returns a disturbance for each kind of object, which creates more of them than fit into memory.
func objectFloods() (all []disturbance) {
	for _, o := range slices.Concat(pulsarObjects(), mqttObjects(), kafkaObjects(), httpObjects()) {
		all = append(all, disturbance{
			name:     o.protocol.name + ": many " + o.name,
			floods:   true,
			abandons: o.stored,
			run: func(a *actor) {
				a.maybeUnauthorized()
				size := pick(a.rng, 10, a.between(o.maxSize/2, o.maxSize))
				connections := pick(a.rng, 1, 12, 100)
				count := min(20_000, 2*memoryMiB<<20/size)
				a.describe("%d of %d bytes on %d connections", count, size, connections)
				a.flood(o.protocol, connections, count, func(n int) []byte { return o.request(a, n, a.name(n, size)) })
			},
		})
	}

	return all
}

func pulsarObjects() []object {
	const idle = "noise/local/idle"
	p := pulsarProtocol()

	return []object{
		{p, "producers", false, 4000, func(_ *actor, n int, name string) []byte {
			command := producerCommand(idle, n)
			command.Metadata = []*pb.KeyValue{{Key: new("name"), Value: &name}}
			return pulsarFrame(command)
		}},
		{p, "consumers", false, 200, func(_ *actor, n int, name string) []byte {
			return pulsarFrame(subscribeCommand(idle, name, n, false))
		}},
		{p, "durable subscriptions", true, 200, func(_ *actor, n int, name string) []byte {
			return pulsarFrame(subscribeCommand(fmt.Sprint(idle, n%20), name, n, true))
		}},
		{p, "topics", true, 200, func(_ *actor, n int, name string) []byte {
			return pulsarFrame(producerCommand("noise/local/"+name, n))
		}},
		{p, "routed topics", true, 200, func(_ *actor, n int, name string) []byte {
			return pulsarFrame(producerCommand("noise/up/"+name, n))
		}},
		{p, "schemas", true, 60_000, func(a *actor, n int, name string) []byte {
			command := producerCommand("noise/local/"+a.name(n%300, 0), n)
			definition := fmt.Sprintf(`{"type":"record","name":"R","doc":%q,"fields":[]}`, name)
			command.Schema = &pb.Schema{Name: new("r"), Type: pb.Schema_Avro.Enum(), SchemaData: []byte(definition)}
			return pulsarFrame(command)
		}},
		{p, "topic watchers", false, 200, func(_ *actor, n int, name string) []byte {
			return pulsarFrame(&pb.CommandWatchTopicList{
				RequestId:     new(uint64(n)),
				WatcherId:     new(uint64(n)),
				Namespace:     new("noise/local"),
				TopicsPattern: new("persistent://noise/local/" + name + ".*"),
			})
		}},
	}
}

func mqttObjects() []object {
	p := mqttProtocol()

	return []object{
		{p, "filters", false, 60_000, func(_ *actor, _ int, name string) []byte {
			return mqttFrame(subscribePacket("data/"+name+"/+/level/#", 1))
		}},
		{p, "shared subscriptions", false, 2000, func(_ *actor, _ int, name string) []byte {
			return mqttFrame(subscribePacket("$share/"+name+"/data/#", 1))
		}},
		{p, "topic aliases", false, 65_000, func(_ *actor, n int, name string) []byte {
			packet := publishPacket("data/"+name, n, 0, "1")
			packet.Properties = mqtttest.Properties{mqtttest.TopicAlias.Int(uint32(n%64 + 1))}
			return mqttFrame(packet)
		}},
		{p, "retained messages", true, 60_000, func(_ *actor, n int, name string) []byte {
			packet := publishPacket("data/"+name, n, 1, "1")
			packet.Retain = true
			return mqttFrame(packet)
		}},
		{p, "unreleased QoS 2 messages", false, 1000, func(_ *actor, n int, name string) []byte {
			return mqttFrame(publishPacket("data/x", n, 2, name))
		}},
	}
}

func kafkaObjects() []object {
	const idle = "noise/local/idle"
	p := kafkaProtocol()

	return []object{
		{p, "group members", false, 120_000, func(a *actor, n int, name string) []byte {
			topics := []string{idle}
			if a.user == nobody {
				topics = nil
			}

			return joinGroupRequest(a.name(n, 0), "consumer", topics, []byte(name))
		}},
		{p, "groups with offsets", true, 200, func(_ *actor, _ int, name string) []byte {
			return kafkaFrame(&kmsg.OffsetCommitRequest{
				Version:    5,
				Group:      name,
				Generation: -1,
				Topics: []kmsg.OffsetCommitRequestTopic{
					{Topic: idle, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Metadata: &name}}},
				},
			})
		}},
		{
			p, "producer IDs", false, 20, func(*actor, int, string) []byte {
				return kafkaFrame(&kmsg.InitProducerIDRequest{Version: 1})
			},
		},
		{p, "topics", true, 200, func(_ *actor, _ int, name string) []byte {
			return kafkaFrame(&kmsg.MetadataRequest{
				Version:                5,
				AllowAutoTopicCreation: true,
				Topics:                 []kmsg.MetadataRequestTopic{{Topic: new("noise/local/" + name)}},
			})
		}},
	}
}

func httpObjects() []object {
	p := httpProtocol()

	return []object{
		{p, "topics", true, 200, func(a *actor, n int, name string) []byte {
			return p.message(a.user, target{topic: "noise/local/" + name}, n, []byte("1"))
		}},
		{p, "producer names", false, 200, func(a *actor, _ int, name string) []byte {
			return httpRequest("POST", "/publish/noise/local/data?sequence=1&producer="+name,
				basicAuth(a.user, password), "", []byte("1"))
		}},
	}
}
