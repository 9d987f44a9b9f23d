import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.*;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.impl.ProducerBuilderImpl;

/** Tests advanced producer features of the Java client. */
class Producing extends Broker {
    Producing(String url, String admin) throws PulsarClientException { super(url, admin); }

    void addTo(Map<String, Conform.Body> checks) {
        checks.put("exclusive producer access refuses, queues or fences other producers", this::exclusive);
        checks.put("deduplication: a sequence ID is stored once, also across producer instances", this::repeats);
        checks.put("a chunked message is delivered and can be a reader's start position", this::chunks);
        checks.put("encrypted single, batched and chunked messages can be decrypted", this::encrypted);
        checks.put("delayed messages are not early and do not block others", this::delayed);
        checks.put("a producer creates its initial subscription", this::initialSubscription);
        checks.put("a producer above the publish rate is throttled without errors or reordering", this::throttled);
        checks.put("encryptionRequired rejects producers that do not encrypt", this::encryptionRequired);
        checks.put("only enabled subscription types are accepted", this::typesEnabled);
        checks.put("topic auto-creation follows the namespace policy", this::autoCreation);
    }

    ProducerBuilder<byte[]> producer(String topic) { return client.newProducer().topic(topic).enableBatching(false); }

    void exclusive(String topic) throws Exception {
        PulsarClient own = connect(); // Pulsar closes the connection of a fenced producer that keeps sending
        Producer<byte[]> first = producer(topic).accessMode(ProducerAccessMode.Exclusive).create();
        assertRefused("a second exclusive one", PulsarClientException.ProducerFencedException.class,
            () -> producer(topic).accessMode(ProducerAccessMode.Exclusive).create());
        assertRefused("a shared one", PulsarClientException.ProducerBusyException.class, () -> producer(topic).create());
        CompletableFuture<Producer<byte[]>> waiting = own.newProducer().topic(topic).enableBatching(false).accessMode(ProducerAccessMode.WaitForExclusive)
            .sendTimeout(1, TimeUnit.SECONDS).createAsync();
        Thread.sleep(200);
        assertEqual("the waiting producer is ready", false, waiting.isDone());
        first.send("first".getBytes());
        first.close();
        Producer<byte[]> second = waiting.get(10, TimeUnit.SECONDS);
        second.send("second".getBytes());
        Producer<byte[]> third = producer(topic).accessMode(ProducerAccessMode.ExclusiveWithFencing).create();
        third.send("third".getBytes());
        assertRefused("the one that was fenced", PulsarClientException.class, () -> second.send("late".getBytes()));
        own.close();
        assertEqual("stored messages", List.of("first", "second", "third"), texts(take(consumer(topic, SubscriptionType.Exclusive).subscribe(), 3, true)));
        third.close();
        Producer<byte[]> shared = producer(topic).create();
        assertRefused("an exclusive producer while a shared one exists", PulsarClientException.class,
            () -> producer(topic).accessMode(ProducerAccessMode.Exclusive).create());
        shared.close();
    }

    void repeats(String topic) throws Exception {
        String t = namespace(topic, "deduplication", "true") + "t";
        Consumer<byte[]> c = consumer(t, SubscriptionType.Exclusive).isAckReceiptEnabled(true).subscribe();
        for (int round = 0; round < 3; round++) {
            if (round == 2) assertEqual("stored", numbered("m", 10, 13), texts(take(c, 3, true)));
            if (round == 2) assertEqual("unload", 204, adminStatus("PUT", t.replace("://", "/").replace("persistent", "/admin/v2/persistent") + "/unload", null));
            try (Producer<byte[]> p = producer(t).producerName("meter").create()) {
                assertEqual("last sequence id", round == 0 ? -1L : 10L + round, p.getLastSequenceId());
                for (long id = 10; id < 12 + round; id++) p.newMessage().sequenceId(id).value(("m-" + id).getBytes()).send();
                assertEqual("last sequence id", 11L + round, p.getLastSequenceId());
            }
        }
        assertEqual("stored when the topic was unloaded", List.of("m-13"), texts(take(c, 1, true)));
        assertNoMessage(c, 200);
    }

    static byte[] randomBytes(int size) {
        byte[] out = new byte[size];
        new Random(size).nextBytes(out);
        return out;
    }

    void chunks(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Exclusive).subscribe();
        byte[] large = randomBytes(3_500_000);
        List<MessageId> ids = new ArrayList<>();
        try (Producer<byte[]> p = producer(topic).enableChunking(true).create()) {
            ids.add(p.send("before".getBytes()));
            ids.add(p.newMessage().key("k").property("unit", "7").value(large).send());
            ids.add(p.send("after".getBytes()));
        }
        List<Message<byte[]>> got = take(c, 3, true);
        assertEqual("texts around", List.of("before", "after"), List.of(text(got.get(0)), text(got.get(2))));
        assertEqual("unchanged", true, Arrays.equals(large, got.get(1).getData()));
        assertEqual("key and property", List.of("k", "7"), List.of(got.get(1).getKey(), got.get(1).getProperty("unit")));
        assertEqual("id", ids.get(1), got.get(1).getMessageId());
        awaitEqual("backlog after acknowledging all", 0, () -> backlog(topic));
        try (Reader<byte[]> r = client.newReader().topic(topic).startMessageId(ids.get(1)).startMessageIdInclusive().create()) {
            assertEqual("read from it", true, Arrays.equals(large, r.readNext(10, TimeUnit.SECONDS).getData()));
            assertEqual("and then", "after", text(r.readNext(10, TimeUnit.SECONDS)));
        }
    }

    /** Provides one RSA key pair under any key name. */
    static class Keys implements CryptoKeyReader {
        final KeyPair pair;

        Keys() throws Exception {
            KeyPairGenerator g = KeyPairGenerator.getInstance("RSA");
            g.initialize(2048);
            pair = g.generateKeyPair();
        }

        static EncryptionKeyInfo pem(String kind, byte[] key) {
            String text = Base64.getMimeEncoder(64, new byte[] {'\n'}).encodeToString(key);
            return new EncryptionKeyInfo(("-----BEGIN " + kind + " KEY-----\n" + text + "\n-----END " + kind + " KEY-----\n").getBytes(), null);
        }

        @Override public EncryptionKeyInfo getPublicKey(String name, Map<String, String> about) { return pem("PUBLIC", pair.getPublic().getEncoded()); }

        @Override public EncryptionKeyInfo getPrivateKey(String name, Map<String, String> about) { return pem("PRIVATE", pair.getPrivate().getEncoded()); }
    }

    void encrypted(String topic) throws Exception {
        Keys keys = new Keys();
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Exclusive).cryptoKeyReader(keys).subscribe();
        try (Producer<byte[]> p = producer(topic).cryptoKeyReader(keys).addEncryptionKey("k").compressionType(CompressionType.LZ4).create()) {
            p.send("secret".getBytes());
        }
        // Close it before batches are published: the client disconnects on an encrypted batch that it cannot decrypt.
        try (Consumer<byte[]> keyless = consumer(topic, SubscriptionType.Exclusive).subscriptionName("keyless")
                .cryptoFailureAction(ConsumerCryptoFailureAction.CONSUME).subscribe()) {
            Message<byte[]> closed = take(keyless, 1, true).get(0);
            assertEqual("readable without the key", false, text(closed).contains("secret"));
            assertEqual("named keys", Set.of("k"), closed.getEncryptionCtx().get().getKeys().keySet());
        }
        publishBatches(client.newProducer().topic(topic).cryptoKeyReader(keys).addEncryptionKey("k"), numbered("m", 0, 10), 10);
        byte[] large = randomBytes(2_000_000);
        try (Producer<byte[]> p = producer(topic).enableChunking(true).cryptoKeyReader(keys).addEncryptionKey("k").create()) { p.send(large); }
        List<String> want = new ArrayList<>(numbered("m", 0, 10));
        want.add(0, "secret");
        assertEqual("texts", want, texts(take(c, 11, true)));
        assertEqual("chunks", true, Arrays.equals(large, take(c, 1, true).get(0).getData()));
    }

    void delayed(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Shared).subscribe();
        Map<String, Long> due = new HashMap<>();
        try (Producer<byte[]> p = producer(topic).create()) {
            for (int millis : new int[] {1400, 1000, 1200}) {
                long at = System.currentTimeMillis() + millis;
                due.put("after " + millis, at);
                p.newMessage().deliverAt(at).value(("after " + millis).getBytes()).send();
            }
            p.send("at once".getBytes());
        }
        List<Message<byte[]>> got = new ArrayList<>();
        for (int i = 0; i < 4; i++) {
            got.addAll(take(c, 1, true));
            String text = text(got.get(i));
            assertEqual(text + " is early", false, System.currentTimeMillis() < due.getOrDefault(text, 0L));
        }
        assertEqual("not held up", "at once", text(got.get(0)));
        assertEqual("all", List.of("after 1000", "after 1200", "after 1400", "at once"), sorted(texts(got)));
    }

    static String rate(int messages) { return "{\"publishThrottlingRateInMsg\":" + messages + ",\"publishThrottlingRateInByte\":-1}"; }

    /** Sends all texts asynchronously and returns the seconds until the last receipt. */
    static double seconds(Producer<byte[]> p, List<String> texts) throws Exception {
        long begin = System.nanoTime();
        List<CompletableFuture<MessageId>> sends = new ArrayList<>();
        for (String text : texts) sends.add(p.sendAsync(text.getBytes()));
        for (CompletableFuture<MessageId> f : sends) f.get(30, TimeUnit.SECONDS);
        return (System.nanoTime() - begin) / 1e9;
    }

    void throttled(String topic) throws Exception {
        String t = namespace(topic, "publishRate", rate(20)) + "t";
        PulsarClient own = connect(); // Pulsar stops reading from a throttled connection
        Consumer<byte[]> c = consumer(t, SubscriptionType.Exclusive).subscribe();
        Producer<byte[]> p = own.newProducer().topic(t).enableBatching(false).create();
        double took = seconds(p, numbered("m", 0, 80));
        assertEqual("80 at 20 a second took " + took + " s, more than 2.6 and less than 4.5", true, took > 2.6 && took < 4.5);
        CompletableFuture<Double> rest = CompletableFuture.supplyAsync(() -> {
            try {
                return seconds(p, numbered("n", 0, 150));
            } catch (Exception e) {
                throw new Unexpected("the second part: " + e);
            }
        });
        Thread.sleep(500);
        assertEqual("no rate", 204, adminStatus("POST", "/admin/v2/namespaces/public/" + topic + "/publishRate", rate(0)));
        took = rest.get(30, TimeUnit.SECONDS);
        assertEqual("150 took " + took + " s after the limit was removed, less than 5", true, took < 5);
        List<String> want = new ArrayList<>(numbered("m", 0, 80));
        want.addAll(numbered("n", 0, 150));
        assertEqual("received", want, texts(take(c, 230, true)));
        own.close();
    }

    void encryptionRequired(String topic) throws Exception {
        String t = namespace(topic, "encryptionRequired", "true") + "t";
        Keys keys = new Keys();
        try (PulsarClient impatient = PulsarClient.builder().serviceUrl(url).operationTimeout(2, TimeUnit.SECONDS).build()) { // the client retries until the timeout
            assertRefused("a producer", PulsarClientException.class, () -> impatient.newProducer().topic(t).create());
        }
        try (Producer<byte[]> p = producer(t).cryptoKeyReader(keys).addEncryptionKey("k").create()) { p.send("secret".getBytes()); }
        assertEqual("received", List.of("secret"), texts(take(consumer(t, SubscriptionType.Exclusive).cryptoKeyReader(keys).subscribe(), 1, true)));
    }

    void typesEnabled(String topic) throws Exception {
        // Exclusive must stay enabled, because Pulsar needs it to read its system topics.
        String t = namespace(topic, "subscriptionTypesEnabled", "[\"Exclusive\",\"Failover\"]") + "t";
        for (SubscriptionType type : List.of(SubscriptionType.Shared, SubscriptionType.Key_Shared)) {
            assertRefused(type.name(), PulsarClientException.NotAllowedException.class, () -> consumer(t, type).subscribe());
        }
        publish(t, List.of("m"));
        assertEqual("received", List.of("m"), texts(take(consumer(t, SubscriptionType.Failover).subscribe(), 1, true)));
    }

    void initialSubscription(String topic) throws Exception {
        try (Producer<byte[]> p = ((ProducerBuilderImpl<byte[]>) producer(topic)).initialSubscriptionName("sub").create()) {
            p.send("kept".getBytes());
        }
        assertEqual("backlog", 1L, backlog(topic));
        assertEqual("for a later consumer", List.of("kept"), texts(take(client.newConsumer().topic(topic).subscriptionName("sub").subscribe(), 1, true)));
    }

    void autoCreation(String topic) throws Exception {
        String parts = namespace(topic + "-p", "autoTopicCreation",
            "{\"allowAutoTopicCreation\":true,\"topicType\":\"partitioned\",\"defaultNumPartitions\":3}") + "t";
        String none = namespace(topic + "-n", "autoTopicCreation", "{\"allowAutoTopicCreation\":false}") + "t";
        Consumer<byte[]> c = consumer(parts, SubscriptionType.Exclusive).subscribe();
        assertEqual("partitions", 3, client.getPartitionsForTopic(parts).get(10, TimeUnit.SECONDS).size());
        try (Producer<byte[]> p = producer(parts).messageRoutingMode(MessageRoutingMode.RoundRobinPartition).create()) {
            for (String text : numbered("m", 0, 6)) p.send(text.getBytes());
        }
        List<Message<byte[]>> got = take(c, 6, true);
        assertEqual("partitions with messages", 3L, got.stream().map(Message::getTopicName).distinct().count());
        assertRefused("a producer without auto-creation", PulsarClientException.class, () -> producer(none).create());
        assertRefused("a consumer without auto-creation", PulsarClientException.class, () -> consumer(none, SubscriptionType.Shared).subscribe());
    }
}
