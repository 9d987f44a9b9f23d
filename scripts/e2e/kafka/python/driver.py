"""Drives kafka-python. See ../doc.go for the protocol."""

import sys
import threading
import time

from kafka import ConsumerRebalanceListener, KafkaConsumer, KafkaProducer
from kafka.errors import KafkaConnectionError


def decode(field):
    return None if field == "-" else bytes.fromhex(field[1:])


def encode(data):
    return "-" if data is None else "x" + data.hex()


def produce(address, topic, codec):
    producer = KafkaProducer(bootstrap_servers=address, compression_type=None if codec == "none" else codec)
    results = []
    for line in sys.stdin:
        timestamp, *fields = line.split()
        key, value, *rest = map(decode, fields)
        headers = [(name.decode(), data) for name, data in zip(rest[::2], rest[1::2])]
        results.append(producer.send(topic, key=key, value=value, headers=headers, timestamp_ms=int(timestamp) or None))
    producer.flush()
    for result in results:
        result.get()
    producer.close()


class Listener(ConsumerRebalanceListener):
    def on_partitions_revoked(self, revoked):
        pass

    def on_partitions_assigned(self, assigned):
        print("assigned", *(p.partition for p in assigned), flush=True)


def consume(address, topic, group):
    stdin = threading.Thread(target=sys.stdin.read, daemon=True)
    stdin.start()
    consumer = KafkaConsumer(bootstrap_servers=address, group_id=group, auto_offset_reset="earliest")
    consumer.subscribe([topic], listener=Listener())
    while stdin.is_alive():
        try:
            # The timeout exceeds a join, because kafka-python can miss an assignment that arrives between two polls.
            polled = consumer.poll(timeout_ms=5000)
        except KafkaConnectionError:  # poll raises it if it needs metadata while the broker restarts
            time.sleep(0.1)
            continue
        for records in polled.values():
            for r in records:
                headers = [field for name, data in r.headers for field in (name.encode(), data)]
                print("record", r.partition, r.offset, r.timestamp, *map(encode, [r.key, r.value, *headers]), flush=True)
    consumer.close()


{"produce": produce, "consume": consume}[sys.argv[1]](*sys.argv[2:])
