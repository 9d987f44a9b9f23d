import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Drives the Java client. See ../doc.go for the protocol. */
public class Driver {
  public static void main(String[] args) throws IOException {
    Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", args[1]));
    if (args[0].equals("produce")) {
      config.put("compression.type", args[3]);
      produce(config, args[2]);
    } else {
      config.put("group.id", args[3]);
      config.put("auto.offset.reset", "earliest");
      consume(config, args[2]);
    }
  }

  static void produce(Map<String, Object> config, String topic) throws IOException {
    var input = new BufferedReader(new InputStreamReader(System.in));
    try (var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer())) {
      for (String line; (line = input.readLine()) != null; ) {
        String[] fields = line.split(" ");
        Long timestamp = fields[0].equals("0") ? null : Long.valueOf(fields[0]);
        var record = new ProducerRecord<>(topic, null, timestamp, decode(fields[1]), decode(fields[2]));
        for (int i = 3; i < fields.length; i += 2) {
          record.headers().add(new String(decode(fields[i]), StandardCharsets.UTF_8), decode(fields[i + 1]));
        }
        producer.send(record, (metadata, error) -> {
          if (error != null) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
          }
        });
      }
    }
  }

  static void consume(Map<String, Object> config, String topic) {
    var input = new Thread(() -> new BufferedReader(new InputStreamReader(System.in)).lines().count());
    input.setDaemon(true);
    input.start();
    try (var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
      consumer.subscribe(List.of(topic), new ConsumerRebalanceListener() {
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
          System.out.println("assigned" + consumer.assignment().stream().map(p -> " " + p.partition()).collect(Collectors.joining()));
        }
      });
      while (input.isAlive()) {
        for (var r : consumer.poll(Duration.ofMillis(200))) {
          var line = new StringBuilder("record " + r.partition() + " " + r.offset() + " " + r.timestamp());
          line.append(encode(r.key())).append(encode(r.value()));
          for (var header : r.headers()) {
            line.append(encode(header.key().getBytes(StandardCharsets.UTF_8))).append(encode(header.value()));
          }
          System.out.println(line);
        }
      }
    }
  }

  static byte[] decode(String field) {
    return field.equals("-") ? null : HexFormat.of().parseHex(field.substring(1));
  }

  static String encode(byte[] bytes) {
    return bytes == null ? " -" : " x" + HexFormat.of().formatHex(bytes);
  }
}
