"""Tests BabelQueue over its Pulsar transport: jobs, retries, dead letters and worker restarts.

    python babel.py pulsar://HOST:PORT QUEUE

runs a single worker for the test to stop. It prints a line when it starts and finishes each job, and blocks in a job
whose "stay" field is set until it receives a signal.
"""
import base64
import datetime
import itertools
import json
import logging
import subprocess
import sys
import threading
import time

import pulsar
from babelqueue import BabelQueue, EnvelopeCodec
from babelqueue.pulsar_transport import PulsarTransport
from babelqueue.redrive import redrive
from pulsar import InitialPosition
from topics import admin_status

URN = "urn:babel:meter:read"
NACK_MILLIS = 100


class Failing(Exception):
    pass


def transport(client, **more):
    more.setdefault("initial_position", InitialPosition.Earliest)
    return PulsarTransport(client=client, negative_ack_redelivery_delay_ms=NACK_MILLIS, **more)


def add(check, h):
    """Registers the checks. h is the conform module, which has the shared helpers."""
    assert_equal, take, texts, assert_no_message, numbered = h.assert_equal, h.take, h.texts, h.assert_no_message, h.numbered
    logging.getLogger("babelqueue").addHandler(logging.NullHandler())  # the checks provoke warnings

    def app(b, queue, options=None, **more):
        made = BabelQueue(transport=transport(b.client, **(options or {})), queue=queue, **more)
        made._rewind_pause = 0.05  # seconds between a rewind and the next poll
        return made

    def records(consumer, count):
        """Returns the next messages as pairs of envelope and properties."""
        return [(json.loads(m.data()), m.properties()) for m in take(consumer, count)]

    def work(worker, count):
        assert_equal("jobs processed", count, worker.consume(max_messages=count, timeout=10, handle_signals=False))

    def await_empty(b, queue, observer=None):
        b.await_equal(f"backlog of {queue}", 0, lambda: b.backlog(queue, "babelqueue"))
        if observer:
            assert_no_message(observer)

    @check("BabelQueue: a job arrives unchanged with its properties")
    def babel_envelope(b, topic):
        observer, worker, got = b.subscribe(topic), app(b, topic), []
        worker.register(URN, lambda data, meta, message: got.append((data, meta, message)))
        data = {"meter": "M-7", "unit": "°C", "values": [21.5, None, {"漢": "ü\n\"/\\"}], "none": {}}
        number = worker.publish(URN, data, trace_id="trace-1")
        work(worker, 1)
        (envelope, properties), = records(observer, 1)
        assert_equal("properties", {"bq-job": URN, "bq-trace-id": "trace-1", "bq-message-id": number, "bq-schema-version": "1",
                            "bq-source-lang": "python", "bq-attempts": "0"}, properties)
        assert_equal("keys", ["job", "trace_id", "data", "meta", "attempts"], list(envelope))
        assert_equal("data", data, envelope["data"])
        assert_equal("queue and language", (topic, "python"), (envelope["meta"]["queue"], envelope["meta"]["lang"]))
        assert_equal("handler input", [(data, envelope["meta"], envelope)], got)
        await_empty(b, topic, observer)

    @check("BabelQueue: a failed job is republished with bq-attempts incremented")
    def babel_retry(b, topic):
        observer, worker, seen = b.subscribe(topic), app(b, topic, max_attempts=5, dead_letter=True), []

        def handle(data, meta, message):
            seen.append((data["n"], message["attempts"]))
            if data["n"] == 1 and message["attempts"] < 2:
                raise Failing("not yet")

        worker.register(URN, handle)
        ids = [worker.publish(URN, {"n": n}, trace_id=f"trace-{n}") for n in range(3)]
        work(worker, 5)
        assert_equal("attempts by job", [(0, 0), (1, 0), (1, 1), (1, 2), (2, 0)], sorted(seen))
        got = records(observer, 5)
        assert_equal("as published", [(ids[n], f"trace-{n}", str(a)) for n, a in ((0, 0), (1, 0), (2, 0), (1, 1), (1, 2))],
             [(p["bq-message-id"], p["bq-trace-id"], p["bq-attempts"]) for _, p in got])
        assert_equal("attempts of the bodies", [0, 0, 0, 1, 2], [e["attempts"] for e, _ in got])
        await_empty(b, topic, observer)

    @check("BabelQueue: a job is dead-lettered after the last attempt and can be redriven")
    def babel_dead(b, topic):
        letters, worker, broken = b.subscribe(topic + ".dlq"), app(b, topic, max_attempts=3, dead_letter=True), [True]
        seen = []

        def handle(data, meta, message):
            seen.append(message["attempts"])
            if broken:
                raise Failing("ü broken")

        worker.register(URN, handle)
        number = worker.publish(URN, {"n": 1}, trace_id="trace-1")
        work(worker, 3)
        (envelope, properties), = records(letters, 1)
        letter = envelope["dead_letter"]
        assert_equal("attempts", [0, 1, 2], seen)
        assert_equal("dead letter", ("failed", "ü broken", "Failing", topic, 3, "python"),
             tuple(letter[k] for k in ("reason", "error", "exception", "original_queue", "attempts", "lang")))
        assert_equal("properties", (number, "trace-1", URN, "3"),
             tuple(properties[k] for k in ("bq-message-id", "bq-trace-id", "bq-job", "bq-attempts")))
        assert_equal("data", {"n": 1}, envelope["data"])
        await_empty(b, topic)
        broken.clear()
        result = redrive(worker.transport, topic + ".dlq", timeout=0.5)
        assert_equal("sent back", (1, 0, [(number, "trace-1", "failed", topic)]),
             (result.redriven, result.skipped, [(i.message_id, i.trace_id, i.reason, i.to) for i in result.items]))
        work(worker, 1)
        assert_equal("attempts after that", [0, 1, 2, 0], seen)
        await_empty(b, topic + ".dlq", letters)
        await_empty(b, topic)

    @check("BabelQueue: a rewound job is redelivered with the redelivery count as attempts")
    def babel_back(b, topic):
        t = transport(b.client)
        app(b, topic).publish(URN, {"n": 1})
        for count in 0, 1, 2, 3:
            m = t.pop(topic, 10)
            assert_equal("count and attempts", (count, count), (m.native_attempts, json.loads(m.body)["attempts"]))
            assert_equal("count of the client, property", (count, "0"), (m.handle.redelivery_count(), m.handle.properties()["bq-attempts"]))
            t.rewind(m) if count < 3 else t.ack(m)
        assert_equal("after the acknowledgement", None, t.pop(topic, 3 * NACK_MILLIS / 1000))
        await_empty(b, topic)

    @check("BabelQueue: attempts is the larger of bq-attempts and the redelivery count")
    def babel_larger(b, topic):
        t, body = transport(b.client), EnvelopeCodec.make(URN, {"n": 1}, queue=topic)
        body["attempts"] = 2
        t.publish(topic, EnvelopeCodec.encode(body))
        for want in 2, 2, 2, 3:
            m = t.pop(topic, 10)
            assert_equal("attempts", (want, want), (m.native_attempts, json.loads(m.body)["attempts"]))
            t.rewind(m) if want < 3 else t.ack(m)
        await_empty(b, topic)

    @check("BabelQueue: delayed jobs are not early and do not block others")
    def babel_delayed(b, topic):
        worker, came = app(b, topic), []
        worker.register(URN, lambda data, meta: came.append((data["delay"], time.time() - data["sent"])))
        producer = b.client.create_producer(topic)
        nothing = worker.transport.pop(topic, 0.1)  # creates the subscription
        for delay in 2000, 600, 0:
            body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {"delay": delay, "sent": time.time()}, queue=topic))
            more = {"deliver_after": datetime.timedelta(milliseconds=delay)} if delay else {}
            producer.send(body.encode(), properties=PulsarTransport._projection(body) | {"bq-delay": str(delay)}, **more)
        work(worker, 3)
        assert_equal("before them, and order", (None, [0, 600, 2000]), (nothing, [d for d, _ in came]))
        assert_equal("early", [], [(d, after) for d, after in came if after * 1000 < d])
        await_empty(b, topic)

    @check("BabelQueue: poison messages are dead-lettered unchanged and do not block others")
    def babel_poison(b, topic):
        letters, worker, seen = b.subscribe(topic + ".dlq"), app(b, topic, dead_letter=True), []
        worker.register(URN, lambda data, meta: seen.append(data["n"]))
        poison = [b"not JSON \xc3\xbc", b"\xff\xfe{}\x00", b'{"data":{"n":1}}', b"[1,2]", b""]
        producer = b.client.create_producer(topic)
        for n, body in enumerate(poison):
            worker.publish(URN, {"n": n})
            producer.send(body)
        worker.publish(URN, {"n": len(poison)})
        work(worker, 2 * len(poison) + 1)
        assert_equal("jobs done", list(range(len(poison) + 1)), seen)
        got, want = [], [{"raw": "not JSON ü"}, {"raw": base64.b64encode(poison[1]).decode(), "raw_encoding": "base64"},
                         {"data": {"n": 1}}, {"raw": "[1,2]"}, {"raw": ""}]
        for envelope, properties in records(letters, len(poison)):
            letter = envelope.pop("dead_letter")
            assert_equal("reason", ("poison", topic, 0), (letter["reason"], letter["original_queue"], letter["attempts"]))
            got.append(envelope)
        assert_equal("letters", want, got)
        await_empty(b, topic, letters)

    @check("BabelQueue: without a .dlq, poison messages are retried and then dropped")
    def babel_dropped(b, topic):
        observer, worker, seen = b.subscribe(topic), app(b, topic, max_attempts=3), []
        worker.register(URN, lambda data, meta: seen.append(data["n"]))
        b.publish(topic, ["nonsense"])
        worker.publish(URN, {"n": 1})
        work(worker, 4)
        assert_equal("jobs done", [1], seen)
        bodies = texts(take(observer, 4))
        assert_equal("bodies", ["nonsense", '{"attempts":1}', '{"attempts":2}'], bodies[:1] + bodies[2:])
        await_empty(b, topic, observer)

    @check("BabelQueue: a message stays in the queue if .dlq rejects it")
    def babel_untaken(b, topic):
        letters = topic + ".dlq"
        path = f"/admin/v2/persistent/public/default/{letters}"
        assert_equal("create", 204, admin_status(b, "PUT", path))
        assert_equal("terminate", 200, admin_status(b, "POST", path + "/terminate", ""))
        worker = app(b, topic, dead_letter=True)
        b.publish(topic, ["nonsense"])
        work(worker, 3)
        assert_equal("backlog", 1, b.backlog(topic, "babelqueue"))
        assert_equal("delete", 204, admin_status(b, "DELETE", path + "?force=true"))
        work(worker, 1)
        (envelope, _), = records(b.subscribe(letters), 1)
        assert_equal("letter", ("nonsense", 3), (envelope["raw"], envelope["dead_letter"]["attempts"]))
        await_empty(b, topic)

    @check("BabelQueue: unknown jobs, with each of the four strategies")
    def babel_unknown(b, topic):
        other, want = "urn:babel:meter:other", {
            "fail": (3, [("unknown_urn", 3, "UnknownUrnError")]), "dead_letter": (1, [("unknown_urn", 0, None)]),
            "delete": (1, []), "release": (2, [])}
        for strategy, (turns, reasons) in want.items():
            queue, seen = f"{topic}-{strategy}", []
            letters = b.subscribe(queue + ".dlq")
            worker = app(b, queue, dead_letter=True, on_unknown_urn=strategy)
            worker.register(URN, lambda data, meta: seen.append(data["n"]))
            worker.publish(other, {"n": 1})
            worker.publish(URN, {"n": 2})
            work(worker, turns + 1)
            assert_equal("jobs done by " + strategy, [2], seen)
            got = [e["dead_letter"] for e, _ in records(letters, len(reasons))]
            assert_equal("letters by " + strategy, reasons, [(e["reason"], e["attempts"], e["exception"]) for e in got])
            if strategy == "release":
                worker.register(other, lambda data, meta, message: seen.append((data["n"], message["attempts"])))
                work(worker, 1)
                assert_equal("then", [2, (1, 0)], seen)
            await_empty(b, queue, letters)

    @check("BabelQueue: bq-job and bq-schema-version override the body, also on retries")
    def babel_properties(b, topic):
        letters, worker, seen = b.subscribe(topic + ".dlq"), app(b, topic, max_attempts=2, dead_letter=True), []

        def handle(data, meta, message):
            seen.append((data["n"], message["job"], message["attempts"]))
            raise Failing("never")

        worker.register("urn:babel:meter:routed", handle)
        worker.register(URN, lambda data, meta: seen.append("by the body"))
        body = EnvelopeCodec.encode(EnvelopeCodec.make(URN, {"n": 1}, queue=topic))
        worker.transport.publish_routed(topic, body, "urn:babel:meter:routed")
        work(worker, 2)
        assert_equal("by the property", [(1, URN, 0), (1, URN, 1)], seen)
        (_, properties), = records(letters, 1)
        assert_equal("its property in .dlq", "urn:babel:meter:routed", properties["bq-job"])
        producer = b.client.create_producer(topic)
        producer.send(body.encode(), properties={"bq-schema-version": "2", "bq-job": "urn:babel:meter:new"})
        work(worker, 1)
        gated, = take(letters, 1)
        assert_equal("of another version: body", body, gated.data().decode())
        assert_equal("of another version: properties", ("2", "urn:babel:meter:new"),
             (gated.properties()["bq-schema-version"], gated.properties()["bq-job"]))
        assert_equal("handled meanwhile", 2, len(seen))
        await_empty(b, topic, letters)

    @check("BabelQueue: two workers process each job once, and one continues alone")
    def babel_two(b, topic):
        done, lock, clients, workers, threads = [], threading.Lock(), [], [], []
        for name in "ab":
            clients.append(b.connect())
            worker = BabelQueue(transport=transport(clients[-1], receiver_queue_size=4), queue=topic)

            def handle(data, meta, *, name=name):
                time.sleep(0.01)
                with lock:
                    done.append((data["n"], name))

            worker.register(URN, handle)
            worker.transport.pop(topic, 0.05)  # subscribes
            workers.append(worker)
        publisher = app(b, topic)
        for n in range(40):
            publisher.publish(URN, {"n": n})
        for worker in workers:
            threads.append(threading.Thread(target=worker.consume, kwargs={"timeout": 0.1}, daemon=True))
            threads[-1].start()
        b.await_equal("jobs done", 40, lambda: len(done))
        assert_equal("each once", list(range(40)), sorted(n for n, _ in done))
        assert_equal("both had work", ["a", "b"], sorted({name for _, name in done}))
        workers[0].stop()
        threads[0].join(10)
        clients[0].close()
        for n in range(40, 50):
            publisher.publish(URN, {"n": n})
        b.await_equal("jobs done by the other", 50, lambda: len(done))
        assert_equal("each once by the other", [(n, "b") for n in range(40, 50)], sorted(done[40:]))
        workers[1].stop()
        threads[1].join(10)
        clients[1].close()
        await_empty(b, topic)

    @check("BabelQueue: workers are stopped and killed during a job")
    def babel_restart(b, topic):
        publisher, seen = app(b, topic, {"subscription": "unused"}), []
        for n in range(10):
            publisher.publish(URN, {"n": n, "stay": n in (3, 6)})
        for at, end in (3, subprocess.Popen.terminate), (6, subprocess.Popen.kill):
            process = subprocess.Popen([sys.executable, __file__, b.url, topic], stdout=subprocess.PIPE, text=True)
            try:
                lines = list(itertools.takewhile(lambda line: line != f"begin {at}\n", process.stdout))
                b.await_equal("backlog after the finished jobs are acknowledged", 10 - at, lambda: b.backlog(topic, "babelqueue"))
                end(process)
                lines += process.stdout
            finally:
                process.kill()
                process.wait(10)
            seen.append([line.strip() for line in lines if line.startswith("done")])
        assert_equal("done by the two", [[f"done {n}" for n in r] for r in (range(4), range(4, 6))], seen)
        rest, worker = [], app(b, topic)
        worker.register(URN, lambda data, meta, message: rest.append((data["n"], message["attempts"])))
        work(worker, 4)
        assert_equal("done by the third, at the first attempt", [(n, 0) for n in range(6, 10)], rest)
        await_empty(b, topic)


def main(url, queue):
    log = pulsar.FileLogger(pulsar.LoggerLevel.Error, "/dev/null")
    worker = BabelQueue(transport=transport(pulsar.Client(url, logger=log)), queue=queue)

    @worker.handler(URN)
    def handle(data, meta):
        print("begin", data["n"], flush=True)
        if data["stay"]:
            worker._stop.wait(30)  # until a signal arrives
        print("done", data["n"], flush=True)

    worker.run(timeout=0.1)


if __name__ == "__main__":
    main(*sys.argv[1:])
