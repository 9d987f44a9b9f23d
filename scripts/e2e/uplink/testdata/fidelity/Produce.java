import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.common.schema.KeyValue;
import org.apache.pulsar.common.schema.KeyValueEncodingType;

/** Publishes the script on standard input with the Java client. See fidelityproducers_test.go for the format. */
public class Produce {
    public static class Reading {
        public String text;
    }

    static Schema<?> schema(String name) {
        return switch (name) {
            case "string" -> Schema.STRING;
            case "avro" -> Schema.AVRO(Reading.class);
            case "keyvalue" -> Schema.KeyValue(Schema.INT32, Schema.STRING, KeyValueEncodingType.SEPARATED);
            default -> Schema.BYTES;
        };
    }

    static Object value(String schema, String key, String text) {
        if (schema.equals("keyvalue")) {
            return new KeyValue<>(key.isEmpty() ? null : key.hashCode(), text);
        }
        if (text == null || schema.equals("string")) {
            return text;
        }
        if (schema.equals("avro")) {
            Reading r = new Reading();
            r.text = text;
            return r;
        }
        return text.getBytes(StandardCharsets.UTF_8);
    }

    public static void main(String[] args) {
        try {
            run(args);
        } catch (Exception e) {
            e.printStackTrace();
            System.exit(1); // the threads of the client would keep the process alive
        }
        System.exit(0);
    }

    @SuppressWarnings("unchecked")
    static void run(String[] args) throws Exception {
        Map<String, PulsarClient> clients = new HashMap<>();
        List<CompletableFuture<?>> sends = new ArrayList<>();
        Producer<Object> producer = null;
        String schema = "";
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = in.readLine()) != null; ) {
            String[] f = line.split("\t", -1);
            switch (f[0]) {
                case "open" -> {
                    if (!clients.containsKey(f[1])) {
                        clients.put(f[1], PulsarClient.builder().serviceUrl(f[1]).operationTimeout(2, TimeUnit.MINUTES).build());
                    }
                    schema = f[5];
                    ProducerBuilder<Object> b = clients.get(f[1]).newProducer((Schema<Object>) schema(schema)).topic(f[2])
                            .compressionType(CompressionType.valueOf(f[3])).enableBatching(Boolean.parseBoolean(f[4]))
                            .batchingMaxPublishDelay(10, TimeUnit.SECONDS).sendTimeout(0, TimeUnit.SECONDS);
                    if (schema.equals("encrypted")) {
                        b.defaultCryptoKeyReader("file://" + args[0]).addEncryptionKey("key");
                    }
                    producer = b.create();
                }
                case "send" -> {
                    TypedMessageBuilder<Object> m = producer.newMessage().property("id", f[1]).property("ü", "");
                    if (!schema.equals("keyvalue") && f[2].startsWith("binary")) {
                        m.keyBytes(("\0\377" + f[2]).getBytes(StandardCharsets.ISO_8859_1));
                    } else if (!schema.equals("keyvalue") && !f[2].isEmpty()) {
                        m.key(f[2]);
                    }
                    if (!f[3].isEmpty()) {
                        m.orderingKey(f[3].getBytes(StandardCharsets.UTF_8));
                    }
                    m.value(value(schema, f[2], f[4].equals("null") ? null : f[4]));
                    switch (f[5]) {
                        case "event" -> m.eventTime(1_600_000_000_000L);
                        case "delayed" -> m.deliverAt(1_600_000_000_000L);
                        case "local" -> m.disableReplication();
                        default -> { }
                    }
                    sends.add(m.sendAsync());
                }
                default -> {
                    producer.flush();
                    CompletableFuture.allOf(sends.toArray(CompletableFuture[]::new)).get();
                    sends.clear();
                    producer.close();
                }
            }
        }
    }
}
