"""Tests policies that throttle or reject clients."""
import os
import threading
import time

import pulsar
from pulsar import ConsumerType
from topics import admin_status


def add(check, h):
    """Registers the checks. h is the conform module, which has the shared helpers."""
    assert_equal, assert_refused, take, texts, numbered = h.assert_equal, h.assert_refused, h.take, h.texts, h.numbered

    def policy(b, place, policy, body):
        assert_equal(f"{policy} of {place}", 204, admin_status(b, "POST", f"/admin/v2/{place}/{policy}", body))

    def namespace(b, name, **policies):
        assert_equal("namespace", 204, admin_status(b, "PUT", f"/admin/v2/namespaces/public/{name}"))
        for word, body in policies.items():
            policy(b, f"namespaces/public/{name}", word, body)
        return f"persistent://public/{name}/t"

    def rate(messages):
        return f'{{"publishThrottlingRateInMsg":{messages},"publishThrottlingRateInByte":-1}}'

    class Sends:
        """Asynchronous sends and their receipts."""

        def __init__(self, producer, bodies):
            self.begin, self.results, self.took, self.done = time.monotonic(), [], [], threading.Event()
            self.count = len(bodies)
            for body in bodies:
                producer.send_async(body.encode(), self.receipt)

        def receipt(self, result, message_id):
            self.results.append(result)
            self.took.append(time.monotonic() - self.begin)
            if len(self.results) == self.count:
                self.done.set()

        def end(self):
            assert_equal("all receipts came", True, self.done.wait(30))
            assert_equal("refused", [], [r for r in self.results if r != pulsar.Result.Ok])
            return self.took[-1]

    @check("a producer above the publish rate is throttled without errors or reordering")
    def throttled(b, topic):
        name = namespace(b, topic, publishRate=rate(20))
        own = type(b)(b.url, b.admin)  # Pulsar stops reading from a throttled connection
        consumer = own.subscribe(name)
        producer = b.client.create_producer(name)
        took = Sends(producer, numbered("m", 80)).end()
        assert_equal(f"80 at 20 a second took {took:.2f} s, more than 2.6 and less than 4.5", True, 2.6 < took < 4.5)
        sends = Sends(producer, numbered("n", 150))
        time.sleep(0.5)
        policy(b, f"namespaces/public/{topic}", "publishRate", rate(0))
        took = sends.end()
        assert_equal(f"150 took {took:.2f} s after the limit was removed, less than 5", True, took < 5)
        assert_equal("received", numbered("m", 80) + numbered("n", 150), texts(take(consumer, 230)))

    @check("encryptionRequired rejects producers that do not encrypt")
    def encryption(b, topic):
        name = namespace(b, topic)
        producer = b.client.create_producer(name)
        producer.send(b"before")
        policy(b, f"namespaces/public/{topic}", "encryptionRequired", "true")
        log = pulsar.FileLogger(pulsar.LoggerLevel.Info, os.devnull)
        impatient = pulsar.Client(b.url, operation_timeout_seconds=2, logger=log)  # the client retries until the timeout
        assert_refused("a producer", lambda: impatient.create_producer(name), pulsar.PulsarException)
        impatient.close()
        policy(b, f"namespaces/public/{topic}", "encryptionRequired", "false")
        b.client.create_producer(name).send(b"after")
        assert_equal("received", ["before", "after"], texts(take(b.subscribe(name), 2)))

    @check("only enabled subscription types are accepted")
    def types(b, topic):
        # Exclusive must stay enabled, because Pulsar needs it to read its system topics.
        name = namespace(b, topic, subscriptionTypesEnabled='["Exclusive","Failover"]')
        for kind in ConsumerType.Shared, ConsumerType.KeyShared:
            assert_refused(str(kind), lambda: b.subscribe(name, kind=kind), pulsar.PulsarException)
        consumer = b.subscribe(name, kind=ConsumerType.Failover)
        b.publish(name, ["m"])
        assert_equal("received", ["m"], texts(take(consumer, 1)))
