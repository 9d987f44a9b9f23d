"""Tests a broker with the official Python client, which wraps the C++ client.

    python conform.py pulsar://HOST:PORT http://HOST:PORT [FILTER]

FILTER selects the checks whose names contain it. Each check uses its own topics and times out after LIMIT seconds. The
first failure ends the program with exit code 1. CONFORM_LOG names a file for the client's log.
"""
import concurrent.futures
import json
import os
import sys
import threading
import time
import urllib.request

import babel
import advanced
import policies
import pulsar
import schemas
import topics
from pulsar import CompressionType, ConsumerType, InitialPosition, MessageId

LIMIT = 40
RUN = f"py-{int(time.time() * 1000):x}-{os.getpid()}"
CHECKS = []
COMPRESSIONS = {
    "none": CompressionType.NONE,
    "lz4": CompressionType.LZ4,
    "zlib": CompressionType.ZLib,
    "zstd": CompressionType.ZSTD,
    "snappy": CompressionType.SNAPPY,
}


class Unexpected(Exception):
    pass


def check(name):
    def add(body):
        CHECKS.append((name, body))
        return body

    return add


def assert_equal(what, want, got):
    if want != got:
        raise Unexpected(f"{what}: expected {want!r}, got {got!r}")


def assert_refused(what, call, *errors):
    try:
        call()
    except errors:
        return
    except Exception as e:
        raise Unexpected(f"{what}: expected {' or '.join(e.__name__ for e in errors)}, got {type(e).__name__}: {e}")
    raise Unexpected(f"{what}: expected an error, got success")


class Broker:
    """The broker under test, with helpers for the checks."""

    def __init__(self, url, admin):
        self.url, self.admin = url, admin.rstrip("/")
        self.client = self.connect()

    def connect(self):
        log = pulsar.FileLogger(pulsar.LoggerLevel.Info, os.environ.get("CONFORM_LOG", os.devnull))
        return pulsar.Client(self.url, operation_timeout_seconds=15, logger=log)

    def subscribe(self, topic, name="sub", kind=ConsumerType.Exclusive, **more):
        more.setdefault("initial_position", InitialPosition.Earliest)
        return self.client.subscribe(topic, name, consumer_type=kind, **more)

    def publish(self, topic, texts, **more):
        producer = self.client.create_producer(topic)
        ids = [producer.send(t.encode(), **more) for t in texts]
        producer.close()
        return ids

    def publish_batches(self, topic, texts, size, send=lambda i: {}, **more):
        """Sends the texts in batches of the given size and returns their ids in order."""
        ids, refusals = [], []
        producer = self.client.create_producer(
            topic, batching_enabled=True, batching_max_messages=size, batching_max_publish_delay_ms=5000, **more)

        def receipt(result, message_id):
            (ids if result == pulsar.Result.Ok else refusals).append(message_id or result)

        for i, text in enumerate(texts):
            producer.send_async(text.encode(), receipt, **send(i))
        producer.flush()
        producer.close()
        assert_equal("refused sends", [], refusals)
        return ids

    def stats(self, topic):
        with urllib.request.urlopen(f"{self.admin}/admin/v2/persistent/public/default/{topic}/stats", timeout=10) as answer:
            return json.load(answer)

    def backlog(self, topic, name="sub"):
        return self.stats(topic)["subscriptions"][name]["msgBacklog"]

    def await_equal(self, what, want, read, seconds=10):
        """Polls a value that the broker updates asynchronously until it equals want."""
        end = time.monotonic() + seconds
        while (got := read()) != want and time.monotonic() < end:
            time.sleep(0.1)
        assert_equal(what, want, got)


def take(consumer, count, ack=True):
    """Receives count messages, or raises Unexpected on a timeout."""
    out = []
    for _ in range(count):
        try:
            message = consumer.receive(30_000)
        except pulsar.Timeout:
            raise Unexpected(f"expected {count} messages, got {len(out)}, the last: {out[-1].data()[:40] if out else None}")
        if ack:
            consumer.acknowledge(message)
        out.append(message)
    return out


def drain(consumer, ack=True):
    """Receives until no message has arrived for half a second."""
    out = []
    while True:
        try:
            out.append(consumer.receive(500))
        except pulsar.Timeout:
            return texts(out)
        if ack:
            consumer.acknowledge(out[-1])


def assert_no_message(consumer, millis=300):
    try:
        message = consumer.receive(millis)
    except pulsar.Timeout:
        return
    raise Unexpected(f"expected no further message, got {message.data()[:40]!r}")


def texts(messages):
    return [m.data().decode() for m in messages]


def numbered(prefix, count):
    return [f"{prefix}-{i}" for i in range(count)]


@check("publish, receive, acknowledge, with key, properties and event time")
def plain(b, topic):
    consumer = b.subscribe(topic)
    producer = b.client.create_producer(topic, producer_name=f"{topic}-producer")
    producer.send(b"first", properties={"unit": "°C", "empty": ""}, partition_key="k1", event_timestamp=1_700_000_000_123)
    producer.send(b"")
    first, second = take(consumer, 2)
    assert_equal("payload", b"first", first.data())
    assert_equal("properties", {"unit": "°C", "empty": ""}, first.properties())
    assert_equal("key", "k1", first.partition_key())
    assert_equal("event time", 1_700_000_000_123, first.event_timestamp())
    assert_equal("producer name", f"{topic}-producer", first.producer_name())
    assert_equal("publish time is near", True, abs(first.publish_timestamp() / 1000 - time.time()) < 60)
    assert_equal("redelivery count", 0, first.redelivery_count())
    assert_equal("empty payload", b"", second.data())
    assert_equal("ids rise", True, first.message_id() < second.message_id())
    b.await_equal("backlog after acknowledging all", 0, lambda: b.backlog(topic))
    consumer.close()
    assert_no_message(b.subscribe(topic))


@check("batches keep order, keys and properties")
def batches(b, topic):
    consumer = b.subscribe(topic)
    ids = b.publish_batches(topic, numbered("m", 100), 25,
                            lambda i: {"partition_key": f"k{i % 3}", "properties": {"n": str(i)}})
    assert_equal("entries of 100 messages in batches of 25", 4, len({(i.ledger_id(), i.entry_id()) for i in ids}))
    got = take(consumer, 100)
    assert_equal("texts", numbered("m", 100), texts(got))
    assert_equal("keys", [f"k{i % 3}" for i in range(100)], [m.partition_key() for m in got])
    assert_equal("properties", [str(i) for i in range(100)], [m.properties()["n"] for m in got])
    b.await_equal("backlog after acknowledging all", 0, lambda: b.backlog(topic))


@check("batch index acknowledgement redelivers only the rest of a batch")
def batch_parts(b, topic):
    consumer = b.subscribe(topic, kind=ConsumerType.Shared, batch_index_ack_enabled=True)
    b.publish_batches(topic, numbered("m", 10), 10)
    for m in take(consumer, 10, ack=False):
        if int(m.data().decode()[2:]) % 2:
            consumer.acknowledge(m)
    consumer.close()
    again = b.subscribe(topic, kind=ConsumerType.Shared, batch_index_ack_enabled=True)
    assert_equal("redelivered", [f"m-{i}" for i in range(0, 10, 2)], texts(take(again, 5)))
    assert_no_message(again)


@check("every compression codec, with and without batching")
def compression(b, topic):
    text = "temperature 21.5 °C; " * 50
    for name, kind in COMPRESSIONS.items():
        own = f"{topic}-{name}"
        consumer = b.subscribe(own)
        producer = b.client.create_producer(own, compression_type=kind)
        producer.send(text.encode())
        producer.close()
        b.publish_batches(own, [text] * 20, 10, compression_type=kind)
        assert_equal(f"texts with {name}", [text] * 21, texts(take(consumer, 21)))


@check("large messages are delivered, and the client rejects oversized ones")
def large(b, topic):
    consumer = b.subscribe(topic)
    payload = os.urandom(1_000_000)
    producer = b.client.create_producer(topic)
    producer.send(payload)
    assert_refused("6 MB", lambda: producer.send(bytes(6_000_000)), pulsar.MessageTooBig)
    producer.send(b"after")
    first, second = take(consumer, 2)
    assert_equal("large payload arrives unchanged", True, first.data() == payload)
    assert_equal("next message", b"after", second.data())


@check("cumulative acknowledgement")
def cumulative(b, topic):
    consumer = b.subscribe(topic)
    b.publish(topic, numbered("m", 10))
    consumer.acknowledge_cumulative(take(consumer, 10, ack=False)[6])
    b.await_equal("backlog", 3, lambda: b.backlog(topic))
    consumer.close()
    assert_equal("redelivered", ["m-7", "m-8", "m-9"], texts(take(b.subscribe(topic), 3)))


@check("a negative acknowledgement redelivers with a redelivery count")
def nack(b, topic):
    consumer = b.subscribe(topic, kind=ConsumerType.Shared, negative_ack_redelivery_delay_ms=200)
    b.publish(topic, numbered("m", 3))
    for m in take(consumer, 3, ack=False):
        consumer.negative_acknowledge(m) if m.data() == b"m-1" else consumer.acknowledge(m)
    for count in 1, 2:
        again = take(consumer, 1, ack=False)[0]
        assert_equal("redelivered", b"m-1", again.data())
        assert_equal("redelivery count", count, again.redelivery_count())
        consumer.negative_acknowledge(again) if count == 1 else consumer.acknowledge(again)
    assert_no_message(consumer, 600)
    b.await_equal("backlog", 0, lambda: b.backlog(topic))


@check("redeliver unacknowledged messages, exclusive: from the oldest, in order")
def redeliver(b, topic):
    consumer = b.subscribe(topic)
    b.publish(topic, numbered("m", 5))
    consumer.acknowledge(take(consumer, 5, ack=False)[0])
    b.await_equal("backlog", 4, lambda: b.backlog(topic))  # the client sends acknowledgements in the background
    consumer.redeliver_unacknowledged_messages()
    assert_equal("redelivered", [f"m-{i}" for i in range(1, 5)], texts(take(consumer, 4)))


@check("messages are dead-lettered after the maximum redeliveries")
def dead_letters(b, topic):
    policy = pulsar.ConsumerDeadLetterPolicy(max_redeliver_count=2, dead_letter_topic=f"{topic}-dead")
    letters = b.subscribe(f"{topic}-dead")
    consumer = b.subscribe(topic, kind=ConsumerType.Shared, negative_ack_redelivery_delay_ms=100, dead_letter_policy=policy)
    b.publish(topic, ["poison"])
    for _ in range(3):
        consumer.negative_acknowledge(take(consumer, 1, ack=False)[0])
    assert_no_message(consumer, 1000)
    assert_equal("dead letter", ["poison"], texts(take(letters, 1)))


@check("a reader reads to the end, and from an id, inclusive or not")
def reader(b, topic):
    ids = b.publish(topic, numbered("m", 10))
    b.publish_batches(topic, [f"m-{i}" for i in range(10, 20)], 10)

    def read(start, **more):
        r, out = b.client.create_reader(topic, start, **more), []
        while r.has_message_available():
            out.append(r.read_next(10_000).data().decode())
        r.close()
        return out

    assert_equal("from the earliest", numbered("m", 20), read(MessageId.earliest))
    assert_equal("after the fifth", numbered("m", 20)[5:], read(ids[4]))
    assert_equal("from the fifth", numbered("m", 20)[4:], read(ids[4], start_message_id_inclusive=True))
    latest = b.client.create_reader(topic, MessageId.latest)
    assert_equal("message available at the latest position", False, latest.has_message_available())
    b.publish(topic, ["new"])
    assert_equal("at the latest, new message", b"new", latest.read_next(10_000).data())
    latest.close()
    assert_equal("subscriptions left", {}, b.stats(topic)["subscriptions"])


@check("seek to the earliest, the latest, an id and a time")
def seek(b, topic):
    consumer = b.subscribe(topic)
    ids = b.publish(topic, numbered("old", 5))
    take(consumer, 5)
    time.sleep(0.05)
    now = int(time.time() * 1000)
    time.sleep(0.05)
    b.publish(topic, numbered("new", 5))
    every = numbered("old", 5) + numbered("new", 5)
    for what, place, want in [("earliest", MessageId.earliest, every), ("third id", ids[2], every[3:]), ("time", now, every[5:])]:
        consumer.seek(place)
        assert_equal(f"after seeking to the {what}", want, texts(take(consumer, len(want))))
    consumer.seek(MessageId.latest)
    assert_no_message(consumer)
    b.publish(topic, ["last"])
    assert_equal("after seeking to the latest", ["last"], texts(take(consumer, 1)))


@check("Exclusive: a second consumer is refused, until the first leaves")
def exclusive(b, topic):
    first = b.subscribe(topic)
    other = b.connect()
    assert_refused("second consumer", lambda: other.subscribe(topic, "sub"), pulsar.ConsumerBusy)
    first.close()
    other.subscribe(topic, "sub")
    other.close()


@check("Shared: each message goes to one consumer and is redelivered if it leaves")
def shared(b, topic):
    one = b.subscribe(topic, kind=ConsumerType.Shared, receiver_queue_size=10)
    two = b.subscribe(topic, kind=ConsumerType.Shared, receiver_queue_size=10)
    b.publish(topic, numbered("m", 20))
    left, kept = drain(one, ack=False), drain(two)
    assert_equal("together", sorted(numbered("m", 20)), sorted(left + kept))
    assert_equal("both have work", True, len(left) > 0 and len(kept) > 0)
    one.close()
    assert_equal("redelivered from the first consumer", sorted(left), sorted(texts(take(two, len(left)))))


@check("Failover: one consumer is active, and the standby takes over in order")
def failover(b, topic):
    one, two = (b.subscribe(topic, kind=ConsumerType.Failover, consumer_name=n) for n in "ab")
    time.sleep(1.2)  # the broker can take a second to choose the active consumer
    b.publish(topic, numbered("m", 10))
    got = drain(one, ack=False), drain(two, ack=False)
    assert_equal("messages of the active and the other", [10, 0], sorted(map(len, got), reverse=True))
    active, standby = (one, two) if got[0] else (two, one)
    active.close()
    assert_equal("taken over", numbered("m", 10), texts(take(standby, 10)))


@check("Key_Shared: a key stays with one consumer, in order")
def key_shared(b, topic):
    consumers = [b.subscribe(topic, kind=ConsumerType.KeyShared, consumer_name=f"c{i}") for i in range(3)]
    producer = b.client.create_producer(topic)
    for i in range(90):
        producer.send(f"{i}".encode(), partition_key=f"key-{i % 30}")
    owner, last, got = {}, {}, 0
    for c, consumer in enumerate(consumers):
        while True:
            try:
                m = consumer.receive(500)
            except pulsar.Timeout:
                break
            consumer.acknowledge(m)
            key, number = m.partition_key(), int(m.data())
            assert_equal(f"consumer of {key}", owner.setdefault(key, c), c)
            assert_equal(f"order within {key}", True, last.get(key, -1) < number)
            last[key], got = number, got + 1
    assert_equal("messages", 90, got)
    assert_equal("consumers with work", 3, len(set(owner.values())))


@check("initial position latest, and unsubscribe")
def positions(b, topic):
    b.publish(topic, ["before"])
    consumer = b.subscribe(topic, initial_position=InitialPosition.Latest)
    b.publish(topic, ["after"])
    assert_equal("from the latest", ["after"], texts(take(consumer, 1)))
    consumer.unsubscribe()
    assert_equal("subscriptions left", {}, b.stats(topic)["subscriptions"])


@check("a second producer with the same name is refused")
def producer_names(b, topic):
    b.client.create_producer(topic, producer_name="meter")
    other = b.connect()
    assert_refused("second producer", lambda: other.create_producer(topic, producer_name="meter"), pulsar.ProducerBusy)
    other.close()


@check("producer and consumer reconnect after an unload")
def unload(b, topic):
    consumer = b.subscribe(topic)
    producer = b.client.create_producer(topic)
    producer.send(b"before")
    take(consumer, 1)
    b.await_equal("backlog", 0, lambda: b.backlog(topic))
    call = urllib.request.Request(f"{b.admin}/admin/v2/persistent/public/default/{topic}/unload", method="PUT")
    with urllib.request.urlopen(call, timeout=10) as answer:
        assert_equal("status of unload", 204, answer.status)
    producer.send(b"after")
    assert_equal("after the unload", ["after"], texts(take(consumer, 1)))


topics.add(check, sys.modules[__name__])
schemas.add(check, sys.modules[__name__])
babel.add(check, sys.modules[__name__])
PARALLEL = []
advanced.add(lambda name: lambda body: PARALLEL.append((name, body)), sys.modules[__name__])
policies.add(lambda name: lambda body: PARALLEL.append((name, body)), sys.modules[__name__])


def run(broker, name, body):
    late = threading.Timer(LIMIT, lambda: (print(f"FAIL python: {name}: timed out after {LIMIT} s", flush=True), os._exit(1)))
    late.daemon = True
    late.start()
    begin = time.monotonic()
    try:
        body(broker, f"{RUN}-{body.__name__.replace('_', '-')}")
    except Exception as e:
        print(f"FAIL python: {name}: {e if isinstance(e, Unexpected) else f'{type(e).__name__}: {e}'}", flush=True)
        os._exit(1)
    late.cancel()
    print(f"ok python: {name} ({time.monotonic() - begin:.1f} s)", flush=True)


def main(url, admin, part=""):
    """Runs CHECKS sequentially, and concurrently with them PARALLEL, which mostly wait."""
    broker, other = Broker(url, admin), Broker(url, admin)
    chosen, parallel = ([(name, body) for name, body in some if part in name] for some in (CHECKS, PARALLEL))
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        for name, body in parallel:
            pool.submit(run, other, name, body)
        for name, body in chosen:
            run(broker, name, body)
    broker.client.close()
    other.client.close()
    print(f"python: {len(chosen) + len(parallel)} passed, 0 failed")


if __name__ == "__main__":
    main(*sys.argv[1:])
