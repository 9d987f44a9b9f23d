import java.util.*;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.impl.MessageImpl;
import org.apache.pulsar.common.util.Murmur3_32Hash;

/** Tests advanced subscription features of the Java client. */
class Subscriptions extends Broker {
    Subscriptions(String url, String admin) throws PulsarClientException { super(url, admin); }

    void addTo(Map<String, Conform.Body> checks) {
        checks.put("the rest of a partly acknowledged batch goes to the next consumer", this::batchesHold);
        checks.put("Shared: lower priority consumers receive when higher ones have no permits", this::priorities);
        checks.put("Failover distributes partitions and notifies each consumer", this::failoverPartitions);
        checks.put("Key_Shared: a moved key is blocked until its previous owner has acknowledged it", this::movedKeys);
        checks.put("Key_Shared sticky: consumers receive their hash ranges, and overlaps are refused", this::sticky);
        checks.put("reconsumeLater uses the retry topic and then the dead letter topic", this::retries);
        checks.put("unsubscribe: refused while other consumers are connected, unless forced", this::forced);
        checks.put("statistics describe each consumer", this::statistics);
        checks.put("messages expired by request, by age and up to an id", this::expired);
        checks.put("a zero-queue consumer receives only on request", this::zeroQueue);
        checks.put("a non-durable subscription ends with its consumer", this::nonDurable);
        checks.put("Exclusive redelivery restarts at the oldest message without duplicates", this::epochs);
    }

    void batchesHold(String topic) throws Exception {
        for (boolean cumulative : new boolean[] {false, true}) {
            String t = topic + "-" + cumulative;
            ConsumerBuilder<byte[]> open = consumer(t, SubscriptionType.Exclusive).enableBatchIndexAcknowledgment(true).isAckReceiptEnabled(true);
            Consumer<byte[]> c = open.subscribe();
            publishBatches(client.newProducer().topic(t), numbered("m", 0, 20), 10);
            List<Message<byte[]>> got = take(c, 20, false);
            if (cumulative) c.acknowledgeCumulative(got.get(13)); else for (int i : new int[] {2, 13}) c.acknowledge(got.get(i));
            List<String> want = new ArrayList<>(numbered("m", cumulative ? 14 : 0, 20));
            if (!cumulative) want.removeAll(List.of("m-2", "m-13"));
            c.close();
            c = open.subscribe();
            assertEqual("for the next consumer", want, texts(take(c, want.size(), true)));
            assertNoMessage(c, 200);
            awaitEqual("backlog", 0, () -> backlog(t));
        }
    }

    void priorities(String topic) throws Exception {
        Consumer<byte[]> low = consumer(topic, SubscriptionType.Shared).priorityLevel(1).receiverQueueSize(100).subscribe();
        Consumer<byte[]> high = consumer(topic, SubscriptionType.Shared).priorityLevel(0).receiverQueueSize(5).subscribe();
        publish(topic, numbered("m", 0, 12));
        assertEqual("of the lower level", numbered("m", 5, 12), texts(take(low, 7, true)));
        assertNoMessage(low, 200);
        assertEqual("of the higher level", numbered("m", 0, 5), texts(take(high, 5, true)));
        publish(topic, List.of("more"));
        assertEqual("when there is room again", List.of("more"), texts(take(high, 1, true)));
    }

    /** Records the partitions on which its consumer is active. */
    static class Part implements ConsumerEventListener {
        final Set<Integer> active = new ConcurrentSkipListSet<>();

        @Override public void becameActive(Consumer<?> c, int partition) { active.add(partition); }

        @Override public void becameInactive(Consumer<?> c, int partition) { active.remove(partition); }
    }

    void failoverPartitions(String topic) throws Exception {
        adminOK("PUT", topic + "/partitions", "4");
        Part partOfA = new Part(), partOfB = new Part();
        Consumer<byte[]> a = consumer(topic, SubscriptionType.Failover).consumerName("a").consumerEventListener(partOfA).subscribe();
        awaitEqual("partitions of one alone", 4, () -> (long) partOfA.active.size());
        Consumer<byte[]> b = consumer(topic, SubscriptionType.Failover).consumerName("b").consumerEventListener(partOfB).subscribe();
        awaitEqual("partitions of the second", 2, () -> (long) partOfB.active.size());
        awaitEqual("partitions left to the first", 2, () -> (long) partOfA.active.size());
        assertEqual("of the first", Set.of(0, 2), partOfA.active);
        assertEqual("of the second", Set.of(1, 3), partOfB.active);
        for (int i = 0; i < 4; i++) publish(topic + "-partition-" + i, List.of("to " + i));
        assertEqual("messages of the first", List.of("to 0", "to 2"), sorted(texts(take(a, 2, true))));
        assertEqual("messages of the second", List.of("to 1", "to 3"), sorted(texts(take(b, 2, false))));
        b.close();
        awaitEqual("partitions when the second has left", 4, () -> (long) partOfA.active.size());
        assertEqual("messages that it left", List.of("to 1", "to 3"), sorted(texts(take(a, 2, true))));
    }

    void publishKeys(String topic, int from, int to) throws Exception {
        try (Producer<byte[]> p = client.newProducer().topic(topic).enableBatching(false).create()) {
            for (int i = from; i < to; i++) p.newMessage().key("key-" + i % 20).value(("" + i).getBytes()).send();
        }
    }

    void movedKeys(String topic) throws Exception {
        Consumer<byte[]> old = consumer(topic, SubscriptionType.Key_Shared).consumerName("old").subscribe();
        publishKeys(topic, 0, 20);
        List<Message<byte[]>> held = take(old, 20, false);
        Consumer<byte[]> young = consumer(topic, SubscriptionType.Key_Shared).consumerName("young").subscribe();
        publishKeys(topic, 20, 40);
        assertNoMessage(young, 500);
        for (Message<byte[]> m : held) old.acknowledge(m);
        List<Message<byte[]>> moved = drain(young, true), stayed = drain(old, true);
        assertEqual("keys that moved, and that did not", true, !moved.isEmpty() && !stayed.isEmpty());
        assertEqual("together", 20, moved.size() + stayed.size());
        for (List<Message<byte[]>> all : List.of(moved, stayed)) {
            List<Integer> numbers = all.stream().map(m -> Integer.parseInt(text(m))).toList();
            assertEqual("order", numbers.stream().sorted().toList(), numbers);
        }
    }

    void sticky(String topic) throws Exception {
        Consumer<byte[]> low = ranged(topic, Range.of(0, 20_000), Range.of(40_000, 65_535)), middle = ranged(topic, Range.of(20_001, 39_999));
        assertRefused("a range that overlaps", PulsarClientException.class, () -> ranged(topic, Range.of(39_000, 41_000)));
        publishKeys(topic, 0, 60);
        List<Message<byte[]>> ofLow = drain(low, true), ofMiddle = drain(middle, true);
        assertEqual("together", 60, ofLow.size() + ofMiddle.size());
        for (Message<byte[]> m : ofLow) assertEqual("slot of " + m.getKey() + " is in the middle", false, inMiddle(m.getKey()));
        for (Message<byte[]> m : ofMiddle) assertEqual("slot of " + m.getKey() + " is in the middle", true, inMiddle(m.getKey()));
        middle.close();
        publishKeys(topic, 0, 20);
        assertEqual("while the middle range has no consumer", Set.of(false), drain(low, true).stream().map(m -> inMiddle(m.getKey())).collect(Collectors.toSet()));
    }

    Consumer<byte[]> ranged(String topic, Range... ranges) throws PulsarClientException {
        return consumer(topic, SubscriptionType.Key_Shared).keySharedPolicy(KeySharedPolicy.stickyHashRange().ranges(ranges)).subscribe();
    }

    static boolean inMiddle(String key) {
        int slot = Murmur3_32Hash.getInstance().makeHash(key.getBytes()) % 65_536;
        return slot > 20_000 && slot < 40_000;
    }

    void retries(String topic) throws Exception {
        String dead = topic + "-dead";
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Shared).enableRetry(true).deadLetterPolicy(DeadLetterPolicy.builder()
            .maxRedeliverCount(2).retryLetterTopic(topic + "-retry").deadLetterTopic(dead).initialSubscriptionName("keeps").build()).subscribe();
        publish(topic, List.of("job"));
        long begin = 0;
        for (int times = 0; times < 3; times++) {
            Message<byte[]> m = take(c, 1, false).get(0);
            long waited = (System.nanoTime() - begin) / 1_000_000;
            if (times > 0 && waited < 250) throw new Unexpected("the retry came after only " + waited + " ms");
            assertEqual("text", "job", text(m));
            assertEqual("times consumed again", times == 0 ? null : "" + times, m.getProperty("RECONSUMETIMES"));
            begin = System.nanoTime();
            c.reconsumeLater(m, 300, TimeUnit.MILLISECONDS);
        }
        awaitEqual("letters kept by the subscription", 1, () -> call("GET", dead + "/stats").statusCode() == 200 ? backlog(dead) : -1);
        Consumer<byte[]> letters = client.newConsumer().topic(dead).subscriptionName("keeps").subscribe();
        Message<byte[]> letter = take(letters, 1, true).get(0);
        assertEqual("dead letter", "job", text(letter));
        assertEqual("its topic", "persistent://public/default/" + topic, letter.getProperty("REAL_TOPIC"));
        assertNoMessage(c, 400);
        awaitEqual("backlog", 0, () -> backlog(topic));
    }

    void forced(String topic) throws Exception {
        Consumer<byte[]> one = consumer(topic, SubscriptionType.Shared).subscribe();
        PulsarClient elsewhere = connect();
        elsewhere.newConsumer().topic(topic).subscriptionName("sub").subscriptionType(SubscriptionType.Shared).subscribe();
        publish(topic, List.of("open"));
        assertRefused("while another is there", PulsarClientException.class, () -> { one.unsubscribe(); return null; });
        assertEqual("still there", 1L, backlog(topic));
        one.unsubscribe(true);
        // The other consumer reconnects and recreates the subscription at the latest position.
        awaitEqual("backlog of the recreated subscription", 0, () -> backlog(topic));
        elsewhere.close();
    }

    static long statistic(String stats, String name) {
        Matcher m = Pattern.compile("\"" + name + "\"\\s*:\\s*(\\d+)").matcher(stats);
        return m.find() ? Long.parseLong(m.group(1)) : -1;
    }

    void statistics(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Shared).consumerName("meter").receiverQueueSize(10).property("unit", "7").subscribe();
        publish(topic, numbered("m", 0, 4));
        List<Message<byte[]>> got = take(c, 4, false);
        c.acknowledge(got.get(0));
        awaitEqual("unacknowledged", 3, () -> statistic(stats(topic).replaceFirst(".*\"consumers\"", ""), "unackedMessages"));
        String ofConsumer = stats(topic).replaceAll("\\s", "").replaceFirst(".*\"consumers\"", "");
        assertEqual("available permits", 6L, statistic(ofConsumer, "availablePermits"));
        assertEqual("messages delivered", 4L, statistic(ofConsumer, "msgOutCounter"));
        assertEqual("name", true, ofConsumer.contains("\"consumerName\":\"meter\""));
        assertEqual("properties", true, ofConsumer.contains("\"metadata\":{\"unit\":\"7\"}"));
    }

    void expired(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Shared).subscribe();
        c.close();
        publish(topic, numbered("old", 0, 3));
        Thread.sleep(2100);
        List<MessageId> ids = publish(topic, numbered("new", 0, 4));
        adminOK("POST", topic + "/subscription/sub/expireMessages/2", null);
        awaitEqual("backlog when the old ones have expired", 4, () -> backlog(topic));
        MessageIdAdv id = (MessageIdAdv) ids.get(1);
        String upTo = "{\"ledgerId\":" + id.getLedgerId() + ",\"entryId\":" + id.getEntryId() + ",\"partitionIndex\":-1}";
        // Pulsar returns 409 until it has finished the first request.
        awaitEqual("expiry up to an id", 204, () -> (long) adminStatus("POST", "/admin/v2/persistent/public/default/" + topic + "/subscription/sub/expireMessages", upTo));
        awaitEqual("backlog after expiry up to an id", 2, () -> backlog(topic));
        assertEqual("left", numbered("new", 2, 4), texts(take(consumer(topic, SubscriptionType.Shared).subscribe(), 2, true)));
    }

    void zeroQueue(String topic) throws Exception {
        Consumer<byte[]> idle = consumer(topic, SubscriptionType.Shared).receiverQueueSize(0).subscribe();
        Consumer<byte[]> busy = consumer(topic, SubscriptionType.Shared).receiverQueueSize(0).subscribe();
        publish(topic, numbered("m", 0, 5));
        for (String want : numbered("m", 0, 4)) assertEqual("of the one that asks", want, askFor(busy));
        assertEqual("of the other, when it asks", "m-4", askFor(idle));
        awaitEqual("backlog", 0, () -> backlog(topic));
    }

    static String askFor(Consumer<byte[]> c) throws Exception {
        Message<byte[]> m = c.receiveAsync().get(10, TimeUnit.SECONDS);
        c.acknowledge(m);
        return text(m);
    }

    void nonDurable(String topic) throws Exception {
        publish(topic, numbered("m", 0, 3));
        ConsumerBuilder<byte[]> open = consumer(topic, SubscriptionType.Exclusive).subscriptionMode(SubscriptionMode.NonDurable);
        Consumer<byte[]> c = open.subscribe();
        assertEqual("from the earliest", numbered("m", 0, 3), texts(take(c, 3, true)));
        c.close();
        awaitEqual("backlogs left", -1, () -> backlog(topic));
        assertEqual("from the earliest again", numbered("m", 0, 3), texts(take(open.subscribe(), 3, true)));
    }

    void epochs(String topic) throws Exception {
        Consumer<byte[]> c = consumer(topic, SubscriptionType.Exclusive).subscribe();
        publish(topic, numbered("m", 0, 10));
        for (int i = 0; i < 3; i++) {
            assertEqual("first ones", numbered("m", 0, 3), texts(takeOfEpoch(c, i, 3, false)));
            c.redeliverUnacknowledgedMessages();
        }
        assertEqual("all, once", numbered("m", 0, 10), texts(takeOfEpoch(c, 3, 10, true)));
        assertNoMessage(c, 200);
    }

    /**
     * Skips a first message of an earlier epoch. The client checks the epoch before it locks its queue, so a message
     * that was in flight during the redelivery request can get through, also with Pulsar.
     */
    static List<Message<byte[]>> takeOfEpoch(Consumer<byte[]> c, long epoch, int count, boolean ack) throws Exception {
        List<Message<byte[]>> out = new ArrayList<>();
        for (boolean first = true; out.size() < count; first = false) {
            Message<byte[]> m = take(c, 1, false).get(0);
            long its = ((MessageImpl<byte[]>) m).getConsumerEpoch();
            if (first && its >= 0 && its < epoch) continue;
            assertEqual("epoch of " + text(m), epoch, its);
            if (ack) c.acknowledge(m);
            out.add(m);
        }
        return out;
    }
}
