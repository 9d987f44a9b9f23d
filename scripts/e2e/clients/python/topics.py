"""Tests topic types, topic lists, partitions, termination and deletion."""
import re
import time
import urllib.error
import urllib.request

import pulsar
from pulsar import ConsumerType, InitialPosition, MessageId, RegexSubscriptionMode


def admin_status(b, method, path, body=None):
    """Sends an admin request and returns its status code."""
    call = urllib.request.Request(b.admin + path, method=method, data=None if body is None else body.encode(),
                                  headers={"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(call, timeout=10) as answer:
            return answer.status
    except urllib.error.HTTPError as e:
        return e.code


def add(check, h):
    """Registers the checks. h is the conform module, which has the shared helpers."""
    assert_equal, assert_refused, take, texts, assert_no_message, numbered = h.assert_equal, h.assert_refused, h.take, h.texts, h.assert_no_message, h.numbered

    def admin_ok(b, method, rest, body=None, domain="persistent"):
        path = f"/admin/v2/{domain}/public/default/{rest}"
        assert_equal(f"{method} {path}", 204, admin_status(b, method, path, body))

    @check("a client with an http:// service URL looks up, lists and reads")
    def over_http(b, topic):
        admin_ok(b, "PUT", topic + "-p/partitions", "3")
        client = pulsar.Client(b.admin, operation_timeout_seconds=15, logger=pulsar.FileLogger(pulsar.LoggerLevel.Info, "/dev/null"))
        assert_equal("partitions", 3, len(client.get_topic_partitions(topic + "-p")))
        assert_equal("partitions of a missing topic", 1, len(client.get_topic_partitions(topic + "-none")))
        for name in topic, topic + "-p":
            consumer = client.subscribe(name, "sub")
            producer = client.create_producer(name)
            for t in numbered("m", 6):
                producer.send(t.encode())
            assert_equal("texts of " + name, sorted(numbered("m", 6)), sorted(texts(take(consumer, 6))))
        pattern = client.subscribe(re.compile(f"persistent://public/default/{topic}.*"), "all", initial_position=InitialPosition.Earliest)
        take(pattern, 12)
        client.close()

    @check("a pattern finds topics with and without partitions")
    def pattern(b, topic):
        # This client ignores pattern_auto_discovery_period, so it would take a minute to find later topics.
        admin_ok(b, "PUT", topic + "-c/partitions", "2")
        for part in "-b", "-c", "-d", "":
            b.publish(topic + part, [part])
        consumer = b.client.subscribe(re.compile(f"public/default/{topic}-.*"), "sub", initial_position=InitialPosition.Earliest)
        assert_equal("received", ["-b", "-c", "-d"], sorted(texts(take(consumer, 3))))
        assert_no_message(consumer)

    @check("a pattern for non-persistent topics")
    def non_persistent_pattern(b, topic):
        producer = b.client.create_producer(f"non-persistent://public/default/{topic}-a")
        b.publish(topic + "-b", ["stored"])
        consumer = b.client.subscribe(re.compile(f"non-persistent://public/default/{topic}-.*"), "sub",
                                      regex_subscription_mode=RegexSubscriptionMode.NonPersistentOnly)
        producer.send(b"non_persistent")
        assert_equal("received", ["non_persistent"], texts(take(consumer, 1)))
        assert_no_message(consumer)

    @check("a non-persistent topic delivers only to connected consumers")
    def non_persistent(b, topic):
        name = f"non-persistent://public/default/{topic}"
        producer = b.client.create_producer(name)
        producer.send(b"unreceived")
        one = b.subscribe(name)
        other = b.subscribe(name, "other", ConsumerType.Shared)
        for t in numbered("m", 100):
            producer.send(t.encode())
        assert_equal("one subscription", numbered("m", 100), texts(take(one, 100)))
        assert_equal("the other", numbered("m", 100), texts(take(other, 100, ack=False)))
        other.redeliver_unacknowledged_messages()
        assert_no_message(other)
        one.seek(MessageId.earliest)
        assert_no_message(one)
        producer.send(b"last")
        assert_equal("after a seek", ["last"], texts(take(one, 1)))
        assert_equal("statistics", 200, admin_status(b, "GET", f"/admin/v2/non-persistent/public/default/{topic}/stats"))

    @check("partitions are added, listed and deleted")
    def partitions(b, topic):
        admin_ok(b, "PUT", topic + "/partitions", "2")
        admin_ok(b, "POST", topic + "/partitions", "5")
        assert_equal("partitions", 5, len(b.client.get_topic_partitions(topic)))
        consumer = b.subscribe(topic)
        producer = b.client.create_producer(topic, message_routing_mode=pulsar.PartitionsRoutingMode.RoundRobinDistribution)
        for t in numbered("m", 10):
            producer.send(t.encode())
        assert_equal("partitions with messages", 5, len({m.topic_name() for m in take(consumer, 10)}))
        assert_equal("fewer", 422, admin_status(b, "POST", f"/admin/v2/persistent/public/default/{topic}/partitions", "4"))
        assert_equal("in use", 412, admin_status(b, "DELETE", f"/admin/v2/persistent/public/default/{topic}/partitions"))
        producer.close()
        consumer.close()
        admin_ok(b, "DELETE", topic + "/partitions")

    @check("a terminated topic: publishes are refused, and the backlog is delivered")
    def terminated(b, topic):
        own = type(b)(b.url, b.admin)  # this client reconnects forever after Pulsar reports the end of a topic
        consumer = own.subscribe(topic)
        producer = own.client.create_producer(topic)
        producer.send(b"last")
        assert_equal("terminate", 200, admin_status(b, "POST", f"/admin/v2/persistent/public/default/{topic}/terminate", ""))
        assert_refused("a further message", lambda: producer.send(b"more"), pulsar.PulsarException)
        assert_refused("a further producer", lambda: own.client.create_producer(topic), pulsar.TopicTerminated)
        assert_equal("stored messages", ["last"], texts(take(consumer, 1)))
        own.client.close()

    @check("a force-deleted topic is recreated empty")
    def deleted(b, topic):
        consumer = b.subscribe(topic)
        b.publish(topic, ["old"])
        take(consumer, 1, ack=False)
        assert_equal("in use", 412, admin_status(b, "DELETE", f"/admin/v2/persistent/public/default/{topic}"))
        admin_ok(b, "DELETE", topic + "?force=true")
        time.sleep(0.2)
        b.publish(topic, ["new"])
        assert_equal("then", ["new"], texts(take(consumer, 1)))

    @check("topic names with special characters")
    def names(b, topic):
        for odd in "a b", "100%", "ü-ß-漢", "q?x=1&y", "#h;c", "a+b", "..", "%2F", "x-partition-y":
            name = f"persistent://public/default/{topic}{odd}"
            consumer = b.subscribe(name)
            b.publish(name, [odd])
            assert_equal("by the name " + odd, [odd], texts(take(consumer, 1)))
            consumer.close()

    @check("a backlog quota rejects producers until the backlog is acknowledged")
    def quota(b, topic):
        namespace = f"public/{topic}"
        assert_equal("namespace", 204, admin_status(b, "PUT", f"/admin/v2/namespaces/{namespace}"))
        assert_equal("quota", 204, admin_status(b, "POST", f"/admin/v2/namespaces/{namespace}/backlogQuota", '{"limitSize":10240,"policy":"producer_exception"}'))
        name = f"persistent://{namespace}/t"
        consumer = b.subscribe(name)
        producer = b.client.create_producer(name)
        producer.send(b"x" * 20_000)
        assert_refused("a producer", lambda: b.client.create_producer(name), pulsar.ProducerBlockedQuotaExceededException)
        take(consumer, 1)
        time.sleep(0.5)
        b.client.create_producer(name).send(b"more")
        assert_equal("most producers", 204, admin_status(b, "POST", f"/admin/v2/namespaces/{namespace}/maxProducersPerTopic", "2"))
        time.sleep(0.5)  # Pulsar applies policies asynchronously
        assert_refused("a third producer", lambda: b.client.create_producer(name), pulsar.ProducerBusy)
