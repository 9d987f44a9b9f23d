"""Loads forwarded readings and gap records into SQLite, each once.

    pip install pulsar-client
    python loader.py readings.db --url URL --topic acme/plant/readings [--token-file FILE] [--ca-file FILE]
    python loader.py readings.db --missing

A message is acknowledged only after its row is committed. After a crash Pulsar delivers it again, and the primary key
discards the repeat.
"""
import argparse
import hashlib
import json
import re
import sqlite3
from datetime import datetime
from pathlib import Path

import pulsar

# Times are Unix milliseconds. The hash keeps a different reading that has reused an ID.
SCHEMA = """
CREATE TABLE IF NOT EXISTS readings (id, hash, edge, lineage, idx, time, key, payload, PRIMARY KEY (id, hash));
CREATE INDEX IF NOT EXISTS readings_by_index ON readings (lineage, idx);
CREATE TABLE IF NOT EXISTS gaps (id PRIMARY KEY, edge, reason, lineage, first, last, messages, time, record);
"""

# A loss lies between the last reading before it and the first after it. A restore has no indexes, so it uses the time
# of the first start. A restored gateway reuses indexes, which is why the other records compare times too.
MISSING = """
WITH losses AS (
  SELECT *, (SELECT max(r.time) FROM readings r WHERE coalesce(r.edge, g.edge) = g.edge AND r.time <= g.time
    AND (g.reason = 'restored' OR r.lineage = g.lineage AND r.idx < g.first)) AS since FROM gaps g)
SELECT edge, reason, messages, datetime(since / 1000, 'unixepoch'),
  (SELECT datetime(min(r.time) / 1000, 'unixepoch') FROM readings r WHERE coalesce(r.edge, g.edge) = g.edge
    AND (g.reason = 'restored' AND r.time > g.time
      OR r.lineage = g.lineage AND r.idx > g.last AND r.time >= coalesce(g.since, 0)))
FROM losses g ORDER BY edge, time
"""


def store_reading(db, message):
    properties, key, payload = message.properties(), message.partition_key(), message.data()
    origin = properties.get("wayside") or str(message.message_id())  # other producers set no ID
    parts = re.fullmatch(r"(\w+)\.\w+:(\d{1,18})", origin)  # LINEAGE.RUN:INDEX
    lineage, index = (parts[1], int(parts[2])) if parts else (None, None)
    digest = hashlib.sha256(hashlib.sha256(key.encode()).digest() + payload).digest()
    row = (origin, digest, properties.get("wayside.edge"), lineage, index, message.event_timestamp(), key, payload)
    db.execute("INSERT OR IGNORE INTO readings VALUES (?, ?, ?, ?, ?, ?, ?, ?)", row)


def store_gap(db, message):
    record = json.loads(message.data())
    if record["reason"] == "restored":
        started = datetime.fromisoformat(record["started"].replace("Z", "+00:00"))
        name, details = record["started"], (None, None, None, None, int(started.timestamp() * 1000))
    else:  # a restored gateway can repeat the record with another birth of the same lineage
        lineage = record["birth"][:8]
        name = f"{record['target']} {lineage} {record['from']}-{record['to']}"
        details = (lineage, record["from"], record["to"], record["messages"], message.event_timestamp())
    row = (f"{record['edge']} {name}", record["edge"], record["reason"], *details, json.dumps(record))
    db.execute("INSERT OR IGNORE INTO gaps VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", row)


def store(db, message):
    if "/wayside.gaps" not in message.topic_name():
        return store_reading(db, message)
    try:
        store_gap(db, message)
    except (ValueError, LookupError, TypeError, AttributeError, OverflowError, sqlite3.ProgrammingError) as error:
        print(f"storing the malformed gap record {message.message_id()} as a reading: {error!r}")
        store_reading(db, message)


def load(db, args):
    token = args.token_file and pulsar.AuthenticationToken(Path(args.token_file).read_text().strip())
    client = pulsar.Client(args.url, authentication=token, tls_trust_certs_file_path=args.ca_file,
                           tls_validate_hostname=True, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
    try:
        consumer = client.subscribe(
            [args.topic, args.topic.rpartition("/")[0] + "/wayside.gaps"], args.subscription,
            consumer_type=pulsar.ConsumerType.Failover, initial_position=pulsar.InitialPosition.Earliest,
            batch_receive_policy=pulsar.ConsumerBatchReceivePolicy(1000, 10 << 20, 2000))
        while (batch := consumer.batch_receive()) or not args.once:
            with db:  # one transaction
                for message in batch:
                    store(db, message)
            for message in batch:
                consumer.acknowledge(message)
    finally:
        client.close()


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("database")
parser.add_argument("--url", default="pulsar://localhost:6650")
parser.add_argument("--topic", default="acme/plant/readings", help="TENANT/NAMESPACE/TOPIC")
parser.add_argument("--subscription", default="loader")
parser.add_argument("--token-file")
parser.add_argument("--ca-file")
parser.add_argument("--once", action="store_true", help="exit when no message has arrived for two seconds")
parser.add_argument("--missing", action="store_true", help="print what is missing and when (UTC), and exit")
args = parser.parse_args()

db = sqlite3.connect(args.database)
db.executescript(SCHEMA)
if args.missing:
    for edge, reason, messages, since, until in db.execute(MISSING):
        print(f"{edge}: {messages or 'unknown'} missing between {since or '?'} and {until or '?'} ({reason})")
else:
    load(db, args)
    print(*db.execute("SELECT count(*) FROM readings").fetchone(), "readings are stored")
