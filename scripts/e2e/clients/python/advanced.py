"""Tests advanced subscription, reader and producer features."""
import contextlib
import os
import subprocess
import tempfile
import time

import pulsar
from pulsar import ConsumerKeySharedPolicy, ConsumerType, KeySharedMode, MessageId, ProducerAccessMode
from topics import admin_status


def add(check, h):
    """Registers the checks. h is the conform module, which has the shared helpers."""
    assert_equal, assert_refused, assert_no_message = h.assert_equal, h.assert_refused, h.assert_no_message
    take, texts, numbered, drain = h.take, h.texts, h.numbered, h.drain

    def admin_ok(b, method, rest, body=None):
        path = f"/admin/v2/persistent/public/default/{rest}"
        assert_equal(f"{method} {path}", 204, admin_status(b, method, path, body))

    def namespace(b, name, **policies):
        assert_equal("namespace", 204, admin_status(b, "PUT", f"/admin/v2/namespaces/public/{name}"))
        for policy, body in policies.items():
            assert_equal(policy, 204, admin_status(b, "POST", f"/admin/v2/namespaces/public/{name}/{policy}", body))
        return f"persistent://public/{name}/t"

    def rest(reader):
        out = []
        while reader.has_message_available():
            out.append(reader.read_next(10_000).data().decode())
        return out

    @check("a batch acknowledged cumulatively to its middle")
    def middle_acknowledged(b, topic):
        consumer = b.subscribe(topic, batch_index_ack_enabled=True)
        b.publish_batches(topic, numbered("m", 20), 10)
        consumer.acknowledge_cumulative(take(consumer, 20, ack=False)[13])
        consumer.close()
        again = b.subscribe(topic, batch_index_ack_enabled=True)
        assert_equal("redelivered", numbered("m", 20)[14:], texts(take(again, 6)))
        assert_no_message(again)
        b.await_equal("backlog", 0, lambda: b.backlog(topic))

    @check("seek and start in the middle of a batch, inclusive or not")
    def seek_into_batch(b, topic):
        consumer = b.subscribe(topic)
        inclusive = b.subscribe(topic, "other", start_message_id_inclusive=True)
        ids = b.publish_batches(topic, numbered("m", 20), 10)
        for i in 4, 9, 13:
            consumer.seek(ids[i])
            assert_equal(f"seek to {i}", numbered("m", 20)[i + 1:], texts(take(consumer, 19 - i)))
            inclusive.seek(ids[i])
            assert_equal(f"seek to {i}, inclusive", numbered("m", 20)[i:], texts(take(inclusive, 20 - i)))
            assert_equal(f"read from {i}", numbered("m", 20)[i + 1:], rest(b.client.create_reader(topic, ids[i])))
            reader = b.client.create_reader(topic, ids[i], start_message_id_inclusive=True)
            assert_equal(f"read from {i}, inclusive", numbered("m", 20)[i:], rest(reader))

    @check("has_message_available is correct, and a reader resumes after an unload")
    def more(b, topic):
        reader = b.client.create_reader(topic, MessageId.earliest)
        assert_equal("on an empty topic", False, reader.has_message_available())
        ids = b.publish_batches(topic, numbered("m", 10), 5)
        assert_equal("first ones", numbered("m", 3), [reader.read_next(10_000).data().decode() for _ in range(3)])
        admin_ok(b, "PUT", topic + "/unload")
        time.sleep(0.3)  # let the client notice the disconnect
        b.await_equal("the reader is connected", True, reader.is_connected)
        assert_equal("resumed", numbered("m", 10)[3:], [reader.read_next(10_000).data().decode() for _ in range(7)])
        reader.seek(ids[4])
        assert_equal("from the last of a batch", numbered("m", 10)[5:], rest(reader))
        reader.seek(MessageId.latest)
        assert_equal("from the latest", [], rest(reader))

    @check("a fully trimmed topic has no message available until the next publish")
    def trimmed(b, topic):
        consumer = b.subscribe(topic)
        b.publish(topic, numbered("m", 10))
        take(consumer, 10)
        b.await_equal("backlog", 0, lambda: b.backlog(topic))
        admin_ok(b, "PUT", topic + "/unload")  # closes the open ledger
        time.sleep(0.3)
        b.await_equal("the consumer is connected", True, consumer.is_connected)
        assert_equal("trim", 200, admin_status(b, "POST", f"/admin/v2/persistent/public/default/{topic}/trim"))
        b.await_equal("stored", 0, lambda: b.stats(topic)["storageSize"])
        reader = b.client.create_reader(topic, MessageId.earliest)
        assert_equal("on the trimmed topic", False, reader.has_message_available())
        b.publish(topic, ["after"])
        b.await_equal("more", True, reader.has_message_available)
        assert_equal("read", ["after"], rest(reader))
        assert_equal("after it", False, reader.has_message_available())

    @check("a topic is compacted automatically above the threshold")
    def compacted_by_threshold(b, topic):
        name = namespace(b, "small-" + topic)
        assert_equal("threshold", 204, admin_status(b, "PUT", f"/admin/v2/namespaces/public/small-{topic}/compactionThreshold", "1000"))
        b.subscribe(name).close()
        producer = b.client.create_producer(name)
        for i in range(60):  # each message exceeds the threshold, so the last one is compacted too
            producer.send(f"m-{i:03}".encode() + b"." * 1100, partition_key=f"k{i % 3}")
        producer.close()

        def read():
            reader = b.client.create_reader(name, MessageId.earliest, is_read_compacted=True)
            out = [text[:5] for text in rest(reader)]
            reader.close()
            return out

        b.await_equal("read compacted", ["m-057", "m-058", "m-059"], read, seconds=90)  # Pulsar checks once a minute

    @check("a topic is compacted by request, and a table view has the last value of each key")
    def compacted(b, topic):
        b.subscribe(topic).close()
        # No batches: this client returns the removed messages of a compacted batch as empty ones. No empty payloads
        # before the compaction either: it is ambiguous whether they are tombstones, although a table view treats them so.
        producer = b.client.create_producer(topic)
        for i in range(12):
            producer.send(f"m-{i}".encode(), partition_key=f"k{i % 3}")
        producer.close()
        view = b.client.create_table_view(topic)
        assert_equal("values", [b"m-9", b"m-10", b"m-11"], [view.get(f"k{i}") for i in range(3)])
        admin_ok(b, "PUT", topic + "/compaction")
        want = ["m-9", "m-10", "m-11"]

        def read():
            reader = b.client.create_reader(topic, MessageId.earliest, is_read_compacted=True)
            out = rest(reader)
            reader.close()
            return out

        b.await_equal("read compacted", want, read)
        consumer = b.subscribe(topic, "compacted", is_read_compacted=True)
        assert_equal("consumed compacted", want, texts(take(consumer, 3)))
        b.publish(topic, ["after"], partition_key="k0")
        assert_equal("later messages", ["after"], texts(take(consumer, 1)))
        b.await_equal("value later", b"after", lambda: view.get("k0"))
        b.publish(topic, [""], partition_key="k1")
        b.await_equal("value when deleted", None, lambda: view.get("k1"))
        take(b.subscribe(topic), 14)
        view.close()

    @check("Key_Shared sticky: consumers receive their hash ranges, and overlaps are refused")
    def sticky(b, topic):
        def ranged(*ranges):
            policy = ConsumerKeySharedPolicy(KeySharedMode.Sticky, False, list(ranges))
            return b.subscribe(topic, kind=ConsumerType.KeyShared, key_shared_policy=policy)

        low, high = ranged((0, 30_000)), ranged((30_001, 65_535))
        assert_refused("a range that overlaps", lambda: ranged((29_000, 31_000)), pulsar.ConsumerAssignError)
        producer = b.client.create_producer(topic)
        parts = []
        for _ in range(2):
            for i in range(30):
                producer.send(f"{i}".encode(), partition_key=f"key-{i}")
            parts.append((drain(low), drain(high)))
        assert_equal("keys go to the same consumers again", parts[0], parts[1])
        assert_equal("together", sorted(str(i) for i in range(30)), sorted(parts[0][0] + parts[0][1]))
        assert_equal("both have work", True, all(parts[0]))
        high.close()
        producer.send(b"to no consumer", partition_key=f"key-{parts[0][1][0]}")
        producer.send(b"to low", partition_key=f"key-{parts[0][0][0]}")
        assert_equal("while the upper range has no consumer", ["to low"], drain(low))

    @check("zero-queue consumers receive only on request")
    def zero_queue(b, topic):
        idle, busy = (b.subscribe(topic, kind=ConsumerType.Shared, receiver_queue_size=0) for _ in range(2))
        b.publish(topic, numbered("m", 5))
        got = []
        for consumer in (busy,) * 4 + (idle,):
            got.append(consumer.receive())
            consumer.acknowledge(got[-1])
        assert_equal("in the order they asked", numbered("m", 5), texts(got))
        b.await_equal("backlog", 0, lambda: b.backlog(topic))

    @check("messages expired by request")
    def expired(b, topic):
        b.subscribe(topic).close()
        b.publish(topic, numbered("old", 3))
        time.sleep(2.1)
        b.publish(topic, numbered("new", 3))
        admin_ok(b, "POST", topic + "/subscription/sub/expireMessages/2")
        b.await_equal("backlog", 3, lambda: b.backlog(topic))
        assert_equal("left", numbered("new", 3), texts(take(b.subscribe(topic), 3)))

    @check("exclusive producer access refuses, queues or fences other producers")
    def exclusive_producer(b, topic):
        own = type(b)(b.url, b.admin)  # Pulsar closes the connection of a fenced producer that keeps sending
        first = own.client.create_producer(topic, access_mode=ProducerAccessMode.Exclusive)
        for mode, error in (ProducerAccessMode.Exclusive, pulsar.ProducerFenced), (ProducerAccessMode.Shared, pulsar.ProducerBusy):
            assert_refused(f"another, {mode}", lambda: b.client.create_producer(topic, access_mode=mode), error)
        first.send(b"first")
        fencing = b.client.create_producer(topic, access_mode=ProducerAccessMode.ExclusiveWithFencing)
        fencing.send(b"second")
        assert_refused("the one that was fenced", lambda: first.send(b"late"), pulsar.PulsarException)
        with contextlib.suppress(pulsar.AlreadyClosed):  # the fenced producer may be closed already
            own.client.close()
        fencing.close()
        b.client.create_producer(topic, access_mode=ProducerAccessMode.WaitForExclusive).send(b"third")
        assert_equal("stored messages", ["first", "second", "third"], texts(take(b.subscribe(topic), 3)))

    @check("deduplication: a sequence ID is stored once, also across producer instances")
    def repeats(b, topic):
        name = namespace(b, topic, deduplication="true")
        consumer = b.subscribe(name)
        for last in 11, 12:
            producer = b.client.create_producer(name, producer_name="meter")
            assert_equal("last sequence id", -1 if last == 11 else 11, producer.last_sequence_id())
            for i in range(10, last + 1):
                producer.send(f"m-{i}".encode(), sequence_id=i)
            producer.close()
        assert_equal("stored", ["m-10", "m-11", "m-12"], texts(take(consumer, 3)))
        assert_no_message(consumer)

    @check("a message above the size limit is delivered in chunks")
    def chunks(b, topic):
        consumer = b.subscribe(topic)
        payload = os.urandom(3_500_000)
        producer = b.client.create_producer(topic, chunking_enabled=True)
        producer.send(b"before")
        producer.send(payload, properties={"unit": "7"}, partition_key="k")
        producer.send(b"after")
        before, large, after = take(consumer, 3)
        assert_equal("texts around", ["before", "after"], texts([before, after]))
        assert_equal("unchanged", True, large.data() == payload)
        assert_equal("key and properties", ("k", {"unit": "7"}), (large.partition_key(), large.properties()))
        b.await_equal("backlog after acknowledging all", 0, lambda: b.backlog(topic))

    @check("encrypted single, batched and chunked messages can be decrypted")
    def encrypted(b, topic):
        with tempfile.TemporaryDirectory() as place:
            secret, public = f"{place}/secret.pem", f"{place}/public.pem"
            for call in ["genrsa", "-out", secret, "2048"], ["rsa", "-in", secret, "-pubout", "-out", public]:
                subprocess.run(["openssl", *call], check=True, capture_output=True)
            keys = pulsar.CryptoKeyReader(public, secret)
            more = {"encryption_key": "k", "crypto_key_reader": keys}
            consumer = b.subscribe(topic, crypto_key_reader=keys)
            b.client.create_producer(topic, compression_type=pulsar.CompressionType.LZ4, **more).send(b"secret")
            # Close it before batches are published: without the key, they corrupt this client's memory.
            keyless = b.subscribe(topic, "keyless", crypto_failure_action=pulsar.ConsumerCryptoFailureAction.CONSUME)
            assert_equal("readable without the key", False, b"secret" in take(keyless, 1)[0].data())
            keyless.close()
            b.publish_batches(topic, numbered("m", 10), 10, **more)
            payload = os.urandom(2_000_000)
            b.client.create_producer(topic, chunking_enabled=True, **more).send(payload)
            assert_equal("texts", ["secret"] + numbered("m", 10), texts(take(consumer, 11)))
            assert_equal("chunks", True, take(consumer, 1)[0].data() == payload)

    @check("delayed messages are not early and do not block others")
    def delayed(b, topic):
        consumer = b.subscribe(topic, kind=ConsumerType.Shared)
        producer = b.client.create_producer(topic)
        due = {}
        for millis in 1400, 1000, 1200:
            due[millis] = int(time.time() * 1000) + millis
            producer.send(f"{millis}".encode(), deliver_at=due[millis])
        producer.send(b"0")
        order = []
        for _ in range(4):
            millis = int(take(consumer, 1)[0].data())
            assert_equal(f"after {millis} is early", False, time.time() * 1000 < due.get(millis, 0))
            order.append(millis)
        assert_equal("not held up", 0, order[0])
        assert_equal("all", [0, 1000, 1200, 1400], sorted(order))

    @check("topic auto-creation follows the namespace policy")
    def auto_creation(b, topic):
        parts = namespace(b, topic + "-p", autoTopicCreation='{"allowAutoTopicCreation":true,"topicType":"partitioned","defaultNumPartitions":3}')
        none = namespace(b, topic + "-n", autoTopicCreation='{"allowAutoTopicCreation":false}')
        consumer = b.subscribe(parts)
        assert_equal("partitions", 3, len(b.client.get_topic_partitions(parts)))
        b.publish(parts, numbered("m", 6))
        assert_equal("partitions with messages", 3, len({m.topic_name() for m in take(consumer, 6)}))
        assert_refused("a producer without auto-creation", lambda: b.client.create_producer(none), pulsar.PulsarException)
