import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.client.api.schema.*;

/** Prints the key and the fields of messages, without knowing their schema. The arguments are URL, topic and count. */
public class ReadFields {
    public static void main(String[] args) throws Exception {
        try (PulsarClient client = PulsarClient.builder().serviceUrl(args[0]).build()) {
            Consumer<GenericRecord> consumer = client.newConsumer(Schema.AUTO_CONSUME()).topic(args[1]).subscriptionName("typed").subscribe();
            for (int i = 0; i < Integer.parseInt(args[2]); i++) {
                Message<GenericRecord> message = consumer.receive(60, TimeUnit.SECONDS);
                StringBuilder line = new StringBuilder(message.getKey());
                GenericRecord value = message.getValue();
                if (value == null) {
                    line.append(" null");
                } else {
                    value.getFields().forEach(field -> line.append(" " + field.getName() + "=" + value.getField(field)));
                }
                System.out.println(line);
            }
        }
    }
}
