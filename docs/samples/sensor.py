"""A sensor that publishes a reading each second.

    pip install pulsar-client
    python sensor.py [URL [COUNT]]
"""
import itertools
import json
import random
import sys
import time

import pulsar

url = sys.argv[1] if len(sys.argv) > 1 else "pulsar://localhost:6650"
count = int(sys.argv[2]) if len(sys.argv) > 2 else None

client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Warn))
try:
    # Disable the send timeout so that sends survive a broker restart. With topics.deduplication,
    # a fixed producer name lets the broker discard resent messages.
    producer = client.create_producer("temperature", producer_name="boiler-python", send_timeout_millis=0)
    for _ in itertools.islice(itertools.count(), count):
        reading = json.dumps({"celsius": round(random.gauss(60, 2), 1)})
        producer.send(reading.encode(), partition_key="boiler")
        print("on disk:", reading)
        time.sleep(1)
finally:
    client.close()
