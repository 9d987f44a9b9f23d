import java.util.*;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;

/** Tests readers, seeks into batches, table views and compacted topics with the Java client. */
class Reading extends Broker {
    Reading(String url, String admin) throws PulsarClientException { super(url, admin); }

    void addTo(Map<String, Conform.Body> checks) {
        checks.put("seek and start in the middle of a batch, inclusive or not", this::middleOfBatch);
        checks.put("hasMessageAvailable on empty, batched and partitioned topics", this::more);
        checks.put("a reader keeps its position across an unload, also after a seek", this::keepsPosition);
        checks.put("compaction keeps the last value of each key and removes deleted keys", this::compacted);
        checks.put("a table view has the last value of each key and follows updates", this::table);
    }

    static List<String> rest(Reader<byte[]> r) throws Exception {
        List<String> out = new ArrayList<>();
        while (r.hasMessageAvailable()) {
            Message<byte[]> m = r.readNext(10, TimeUnit.SECONDS);
            if (m == null) throw new Unexpected("hasMessageAvailable was true but no message arrived after " + out);
            out.add(text(m));
        }
        return out;
    }

    /** Reads exactly count messages. It avoids hasMessageAvailable, which is unreliable during a reconnect. */
    static List<String> read(Reader<byte[]> r, int count) throws Exception {
        List<String> out = new ArrayList<>();
        for (Message<byte[]> m; out.size() < count && (m = r.readNext(10, TimeUnit.SECONDS)) != null; ) out.add(text(m));
        if (r.readNext(200, TimeUnit.MILLISECONDS) != null) throw new Unexpected("expected no more messages after " + out);
        return out;
    }

    ReaderBuilder<byte[]> reader(String topic, MessageId from) { return client.newReader().topic(topic).startMessageId(from); }

    void middleOfBatch(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Exclusive).subscribe();
        Consumer<byte[]> inclusive = consumer(topic, SubscriptionType.Shared).subscriptionName("other").startMessageIdInclusive().subscribe();
        List<MessageId> ids = publishBatches(client.newProducer().topic(topic), numbered("m", 0, 20), 10);
        for (int i : new int[] {4, 9, 13}) {
            c.seek(ids.get(i));
            assertEqual("seek to " + i, numbered("m", i + 1, 20), texts(take(c, 19 - i, true)));
            inclusive.seek(ids.get(i));
            assertEqual("seek to " + i + ", inclusive", numbered("m", i, 20), texts(take(inclusive, 20 - i, true)));
            try (Reader<byte[]> r = reader(topic, ids.get(i)).create()) { assertEqual("read from " + i, numbered("m", i + 1, 20), rest(r)); }
            try (Reader<byte[]> r = reader(topic, ids.get(i)).startMessageIdInclusive().create()) {
                assertEqual("read from " + i + ", inclusive", numbered("m", i, 20), rest(r));
            }
        }
    }

    void more(String topic) throws Exception {
        try (Reader<byte[]> r = reader(topic, MessageId.earliest).create()) {
            assertEqual("on an empty topic", false, r.hasMessageAvailable());
            publishBatches(client.newProducer().topic(topic), numbered("m", 0, 5), 5);
            assertEqual("rest of a batch", numbered("m", 0, 5), rest(r));
        }
        try (Reader<byte[]> r = reader(topic, MessageId.latest).create()) { assertEqual("at the latest", List.of(), rest(r)); }
        try (Reader<byte[]> r = reader(topic, MessageId.latest).startMessageIdInclusive().create()) { assertEqual("the latest, inclusive", List.of("m-4"), rest(r)); }
        adminOK("PUT", topic + "-p/partitions", "3");
        try (Reader<byte[]> r = reader(topic + "-p", MessageId.earliest).create()) {
            assertEqual("on empty partitions", false, r.hasMessageAvailable());
            for (int i = 0; i < 3; i++) publish(topic + "-p-partition-" + i, List.of("in " + i));
            assertEqual("of all partitions", List.of("in 0", "in 1", "in 2"), sorted(rest(r)));
        }
    }

    void unload(String topic, Reader<byte[]> r) throws Exception {
        adminOK("PUT", topic + "/unload", null);
        Thread.sleep(200); // let the client notice the disconnect
        awaitEqual("the reader is connected", 1, () -> r.isConnected() ? 1L : 0L);
    }

    void keepsPosition(String topic) throws Exception {
        List<MessageId> ids = publish(topic, numbered("m", 0, 5));
        Thread.sleep(20);
        long now = System.currentTimeMillis();
        Thread.sleep(20);
        publish(topic, numbered("m", 5, 10));
        try (Reader<byte[]> r = reader(topic, MessageId.earliest).create()) {
            for (int i = 0; i < 3; i++) assertEqual("first ones", "m-" + i, text(r.readNext(10, TimeUnit.SECONDS)));
            unload(topic, r);
            assertEqual("resumed", numbered("m", 3, 10), read(r, 7));
            r.seek(ids.get(1));
            unload(topic, r);
            assertEqual("resumed at the seek position", numbered("m", 2, 10), read(r, 8));
            r.seek(now);
            assertEqual("from a time", numbered("m", 5, 10), rest(r));
            r.seek(MessageId.latest);
            assertEqual("from the latest", List.of(), rest(r));
        }
    }

    void keyed(Producer<byte[]> p, String key, String value) {
        TypedMessageBuilder<byte[]> m = p.newMessage().key(key);
        m.value(value == null ? null : value.getBytes()).sendAsync();
    }

    void compacted(String topic) throws Exception {
        consumer(topic, SubscriptionType.Exclusive).subscribe().close();
        for (boolean batches : new boolean[] {false, true}) {
            try (Producer<byte[]> p = client.newProducer().topic(topic).enableBatching(batches).batchingMaxPublishDelay(1, TimeUnit.SECONDS).create()) {
                for (int i = 0; i < 12; i++) keyed(p, "k" + i % 3 + batches, "m-" + i);
                keyed(p, "k1" + batches, null);
                keyed(p, "k1" + !batches, "again");
                p.flush();
            }
        }
        assertEqual("compaction", 204, call("PUT", topic + "/compaction").statusCode());
        awaitEqual("compaction has succeeded", 1, () -> call("GET", topic + "/compaction").body().contains("SUCCESS") ? 1L : 0L);
        List<String> want = List.of("m-9", "m-11", "m-9", "m-11", "again");
        try (Reader<byte[]> r = reader(topic, MessageId.earliest).readCompacted(true).create()) { assertEqual("read compacted", want, rest(r)); }
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Exclusive).subscriptionName("compacted").readCompacted(true).subscribe();
        assertEqual("consumed compacted", want, texts(take(c, 5, true)));
        publish(topic, List.of("after"));
        assertEqual("later messages", List.of("after"), texts(take(c, 1, true)));
        assertEqual("messages without readCompacted", 29, take(consumer(topic, SubscriptionType.Exclusive).subscribe(), 29, true).size());
    }

    void table(String topic) throws Exception {
        Producer<byte[]> p = client.newProducer().topic(topic).enableBatching(false).create();
        for (int i = 0; i < 6; i++) p.newMessage().key("k" + i % 3).value(("m-" + i).getBytes()).send();
        p.newMessage().key("k1").value(null).send();
        try (TableView<byte[]> t = client.newTableView().topic(topic).create()) {
            awaitEqual("loaded", 1, () -> t.keySet().equals(Set.of("k0", "k2")) ? 1L : 0L); // it also has two keys while loading
            assertEqual("keys", Set.of("k0", "k2"), t.keySet());
            assertEqual("value", "m-3", new String(t.get("k0")));
            p.newMessage().key("k2").value(null).send();
            p.newMessage().key("k3").value("more".getBytes()).send();
            p.newMessage().key("k0").value("new".getBytes()).send();
            awaitEqual("new value", 1, () -> new String(t.get("k0")).equals("new") ? 1L : 0L);
            assertEqual("keys later", Set.of("k0", "k3"), t.keySet());
        }
    }
}
