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
from pathlib import Path

import pulsar

# Times are Unix milliseconds. The hash keeps a different reading that has reused an ID. WAL lets queries run meanwhile.
SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS readings (id, hash, edge, lineage, idx, time, key, payload, PRIMARY KEY (id, hash));
CREATE INDEX IF NOT EXISTS readings_by_index ON readings (lineage, idx);
CREATE TABLE IF NOT EXISTS gaps (id PRIMARY KEY, edge, reason, lineage, first, last, messages, time, record);
"""

# A loss lies between the last reading before it and the first after it. A restored gateway reuses indexes, so the
# times are compared too. The record of a restore has no indexes, and its time is that of the first start.
MISSING = """
WITH losses AS (
  SELECT *, (SELECT max(time) FROM readings WHERE lineage = g.lineage AND idx < g.first AND time <= g.time) AS since
  FROM gaps g WHERE reason != 'restored'
), missing AS (
  SELECT edge, time, reason, messages, since,
    (SELECT min(time) FROM readings WHERE lineage = g.lineage AND idx > g.last AND time >= ifnull(g.since, 0)) AS until
  FROM losses g
  UNION ALL
  SELECT edge, time, reason, 'unknown',
    (SELECT max(time) FROM readings WHERE ifnull(edge, g.edge) = g.edge AND time < g.time),
    (SELECT min(time) FROM readings WHERE ifnull(edge, g.edge) = g.edge AND time >= g.time)
  FROM gaps g WHERE reason = 'restored'
)
SELECT edge, reason, messages, strftime('%Y-%m-%d %H:%M:%f', since / 1000.0, 'unixepoch'),
  strftime('%Y-%m-%d %H:%M:%f', until / 1000.0, 'unixepoch') FROM missing ORDER BY edge, time
"""


def store_reading(db, message):
    properties, key, payload = message.properties(), message.partition_key(), message.data()
    origin = properties.get("wayside") or str(message.message_id())  # other producers set no ID
    parts = re.fullmatch(r"(\w+)\.\w+:(\d{1,18})", origin)  # LINEAGE.RUN:INDEX
    lineage, index = (parts[1], int(parts[2])) if parts else (None, None)
    digest = hashlib.sha256(hashlib.sha256(key.encode()).digest() + payload).digest()
    time = min(message.event_timestamp(), 2**63 - 1)  # the largest integer of SQLite
    row = (origin, digest, properties.get("wayside.edge"), lineage, index, time, key, payload)
    db.execute("INSERT OR IGNORE INTO readings VALUES (?, ?, ?, ?, ?, ?, ?, ?)", row)


def store_gap(db, message):
    try:
        record = json.loads(message.data())
        edge, reason, time = str(record["edge"]), str(record["reason"]), message.event_timestamp()
        if reason == "restored":
            name, loss = str(record["started"]), (None, None, None, None)
            time = db.execute("SELECT round((julianday(?) - julianday('1970-01-01')) * 864e5)", [name]).fetchone()[0]
        else:  # a restored gateway can repeat the record with another birth of the same lineage
            loss = (str(record["birth"])[:8], int(record["from"]), int(record["to"]), int(record["messages"]))
            name = f"{record['target']} {loss}"
        row = (f"{edge} {name}", edge, reason, *loss, time, json.dumps(record))
        db.execute("INSERT OR IGNORE INTO gaps VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", row)
    except (ValueError, KeyError, TypeError, OverflowError) as error:
        print(f"skipping the malformed gap record {message.data()!r}: {error!r}", flush=True)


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
                    store = store_gap if "/wayside.gaps" in message.topic_name() else store_reading
                    store(db, message)
            for message in batch:
                consumer.acknowledge(message)
    finally:
        client.close()


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("database")
parser.add_argument("--url", default="pulsar://localhost:6650")
parser.add_argument("--topic", default="acme/plant/readings", help="TENANT/NAMESPACE/TOPIC")
parser.add_argument("--subscription", default="loader", help="use another one for each database")
parser.add_argument("--token-file")
parser.add_argument("--ca-file")
parser.add_argument("--once", action="store_true", help="exit when no message has arrived for two seconds")
parser.add_argument("--missing", action="store_true", help="print what is missing and when (UTC), and exit")
args = parser.parse_args()
if args.missing and not Path(args.database).exists():
    parser.error(f"{args.database} does not exist")

db = sqlite3.connect(args.database)
db.executescript(SCHEMA)
if args.missing:
    for edge, reason, messages, since, until in db.execute(MISSING):
        print(f"{edge}: {messages} missing between {since or '?'} and {until or '?'} ({reason})")
else:
    load(db, args)
    print(*db.execute("SELECT count(*) FROM readings").fetchone(), "readings are stored")
