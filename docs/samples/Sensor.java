import java.nio.charset.StandardCharsets;
import java.util.Locale;
import java.util.Random;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;

/**
 * A sensor that publishes a reading each second. With the jars of org.apache.pulsar:pulsar-client in a folder:
 *
 * <pre>java -cp 'FOLDER/*' Sensor.java [URL [COUNT]]</pre>
 */
public class Sensor {
    public static void main(String[] args) throws Exception {
        String url = args.length > 0 ? args[0] : "pulsar://localhost:6650";
        long count = args.length > 1 ? Long.parseLong(args[1]) : Long.MAX_VALUE;
        Random random = new Random();
        try (PulsarClient client = PulsarClient.builder().serviceUrl(url).build()) {
            // Disable the send timeout so that sends survive a broker restart. With topics.deduplication,
            // a fixed producer name lets the broker discard resent messages.
            Producer<byte[]> producer = client.newProducer().topic("temperature").producerName("boiler-java")
                    .sendTimeout(0, TimeUnit.SECONDS).create();
            for (long i = 0; i < count; i++) {
                String reading = String.format(Locale.ROOT, "{\"celsius\": %.1f}", 60 + 2 * random.nextGaussian());
                producer.newMessage().key("boiler").value(reading.getBytes(StandardCharsets.UTF_8)).send();
                System.out.println("on disk: " + reading);
                Thread.sleep(1000);
            }
        }
    }
}
