"""Publishes the script on standard input with the Python client. See fidelityproducers_test.go for the format."""

import queue
import sys

import pulsar
from pulsar.schema import AvroSchema, BytesSchema, Record, String, StringSchema


class Reading(Record):
    text = String()


CODECS = {
    "NONE": pulsar.CompressionType.NONE, "LZ4": pulsar.CompressionType.LZ4, "ZLIB": pulsar.CompressionType.ZLib,
    "ZSTD": pulsar.CompressionType.ZSTD, "SNAPPY": pulsar.CompressionType.SNAPPY,
}
SCHEMAS = {"string": (StringSchema(), str), "avro": (AvroSchema(Reading), lambda text: Reading(text=text))}
OPTIONS = {
    "": {}, "event": {"event_timestamp": 1_600_000_000_000}, "delayed": {"deliver_at": 1_600_000_000_000},
    "local": {"disable_replication": True},
}


def main(public_key):
    clients, results, pending = {}, queue.Queue(), 0
    for line in sys.stdin:
        verb, *fields = line.rstrip("\n").split("\t")
        if verb == "open":
            url, topic, codec, batched, kind = fields
            if url not in clients:
                clients[url] = pulsar.Client(url, operation_timeout_seconds=120, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
            schema, encode = SCHEMAS.get(kind, (BytesSchema(), str.encode))
            encryption = {}
            if kind == "encrypted":
                encryption = {"encryption_key": "key", "crypto_key_reader": pulsar.CryptoKeyReader(public_key, public_key)}
            producer = clients[url].create_producer(
                topic, schema=schema, compression_type=CODECS[codec], batching_enabled=batched == "true",
                batching_max_publish_delay_ms=10_000, send_timeout_millis=0, **encryption)
        elif verb == "send":
            name, key, ordering, value, option = fields
            producer.send_async(
                None if value == "null" else encode(value), lambda result, _: results.put(result),
                properties={"id": name, "ü": ""}, partition_key=key or None, ordering_key=ordering or None, **OPTIONS[option])
            pending += 1
        else:
            producer.flush()
            for _ in range(pending):
                if (result := results.get()) != pulsar.Result.Ok:
                    sys.exit(f"send to {topic} failed: {result}")
            pending = 0
            producer.close()
    for client in clients.values():
        client.close()


main(sys.argv[1])
