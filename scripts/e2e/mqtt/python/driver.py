"""The driver for paho-mqtt. ../doc.go describes its protocol."""
import base64
import json
import queue
import socketserver
import sys
import threading
import urllib.parse

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

# paho converts the CONNACK codes of 3.x to those of 5.0.
CONNACK_OF_3 = {0: 0, 0x84: 1, 0x85: 2, 0x88: 3, 0x86: 4, 0x87: 5}


def payload(message):
    return base64.b64decode(message.get("payload", ""))


def properties(packet_type, **values):
    result = Properties(packet_type)
    for name, value in values.items():
        if value:
            setattr(result, name, value)
    return result


def publish_properties(m):
    return properties(
        PacketTypes.PUBLISH, ContentType=m.get("contentType"), ResponseTopic=m.get("responseTopic"),
        CorrelationData=m.get("correlation", "").encode(), PayloadFormatIndicator=int(m.get("utf8", False)),
        MessageExpiryInterval=m.get("expiry"), UserProperty=[tuple(pair) for pair in m.get("user", [])])


def describe(m):
    p = m.properties
    return {
        "topic": m.topic, "payload": base64.b64encode(m.payload).decode(), "qos": m.qos, "retain": bool(m.retain),
        "contentType": getattr(p, "ContentType", ""), "responseTopic": getattr(p, "ResponseTopic", ""),
        "correlation": getattr(p, "CorrelationData", b"").decode(), "utf8": getattr(p, "PayloadFormatIndicator", 0) == 1,
        "expiry": getattr(p, "MessageExpiryInterval", 0), "user": getattr(p, "UserProperty", []),
        "subscriptionId": getattr(p, "SubscriptionIdentifier", [0])[0],
    }


class Connection(socketserver.StreamRequestHandler):
    disable_nagle_algorithm = True

    def handle(self):
        request = json.loads(self.rfile.readline())
        self.lock = threading.Lock()
        self.responses = queue.Queue()
        client = self.new_client(request)
        outcome = {"granted": [], "acks": []}
        try:
            self.carry_out(client, request, outcome)
        except OSError as e:
            outcome["error"] = repr(e)
        self.report(outcome=outcome)
        self.rfile.read()
        client.disconnect()
        client.loop_stop()

    def report(self, **event):
        with self.lock:
            self.wfile.write(json.dumps(event).encode() + b"\n")

    def response(self):
        response = self.responses.get()
        if response is None:
            raise ConnectionError("the connection was closed")
        return response

    def new_client(self, r):
        client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2, r["id"], protocol=r["version"], reconnect_on_failure=False,
            clean_session=None if r["version"] == 5 else not r["persistent"],
            transport="websockets" if r["url"].startswith("ws") else "tcp")
        if "user" in r:
            client.username_pw_set(r["user"], r["password"])
        if "ca" in r:
            client.tls_set(r["ca"], r.get("cert"))
        if will := r.get("will"):
            client.will_set(will["topic"], payload(will), will["qos"], will["retain"])
        client.on_connect = lambda _c, _u, flags, code, _p: self.responses.put((code.value, flags.session_present))
        client.on_subscribe = lambda _c, _u, _id, codes, _p: self.responses.put(codes[0].value)
        client.on_publish = lambda _c, _u, _id, code, _p: self.responses.put(code.value)
        client.on_message = lambda _c, _u, m: self.report(message=describe(m))
        client.on_disconnect = lambda *_: (self.responses.put(None), self.report(closed=True))
        return client

    def carry_out(self, client, r, outcome):
        url, v5 = urllib.parse.urlparse(r["url"]), r["version"] == 5
        options = {}
        if v5:
            expiry = properties(PacketTypes.CONNECT, SessionExpiryInterval=3600 if r["persistent"] else 0)
            options = {"clean_start": not r["persistent"], "properties": expiry}
        client.connect(url.hostname, url.port, **options)
        client.loop_start()
        code, outcome["sessionPresent"] = self.response()
        outcome["connack"] = code if v5 else CONNACK_OF_3[code]
        if code != 0:
            return
        for topic in r.get("filters", []):
            if v5:
                client.subscribe(
                    topic, options=mqtt.SubscribeOptions(r["qos"], r["noLocal"], r["retainAsPublished"]),
                    properties=properties(PacketTypes.SUBSCRIBE, SubscriptionIdentifier=r.get("subscriptionId")))
            else:
                client.subscribe(topic, r["qos"])
            outcome["granted"].append(self.response())
        for m in r.get("publish", []):
            client.publish(m["topic"], payload(m), m["qos"], m["retain"], publish_properties(m) if v5 else None)
            code = self.response()
            if m["qos"] > 0:
                outcome["acks"].append(code)


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 64


server = Server(("127.0.0.1", 0), Connection)
threading.Thread(target=server.serve_forever, daemon=True).start()
print(server.server_address[1], flush=True)
sys.stdin.read()
