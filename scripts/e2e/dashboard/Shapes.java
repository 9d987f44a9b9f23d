import com.google.protobuf.DescriptorProtos.SourceCodeInfo;
import com.google.protobuf.Field;
import com.google.protobuf.Type;
import java.time.Instant;
import java.time.LocalDateTime;
import java.util.List;
import java.util.Map;
import org.apache.pulsar.client.api.*;
import org.apache.pulsar.common.schema.KeyValue;
import org.apache.pulsar.common.schema.KeyValueEncodingType;

/** Publishes a message of each schema type with the official client. checks/topics.js has the text that the dashboard must show. */
public class Shapes {
    public enum State { OFF, ON }

    public static class Reading {
        public float celsius = 21.3f;
        public long count = -9007199254740993L;
        public Reading previous;
        public Map<String, List<Integer>> limits = Map.of("°C", List.of(-5, 300));
        public State state = State.ON;
    }

    static PulsarClient client;

    static <T> void send(String topic, Schema<T> schema, T value) throws Exception {
        client.newProducer(schema).topic("shape-" + topic).create().send(value);
    }

    public static void main(String[] args) throws Exception {
        try (PulsarClient c = client = PulsarClient.builder().serviceUrl(args[0]).build()) {
            Reading second = new Reading();
            second.previous = new Reading();
            Field field = Field.newBuilder().setKind(Field.Kind.TYPE_BOOL).setNumber(-7).setName("on").setPacked(true).build();
            send("avro", Schema.AVRO(Reading.class), second);
            send("double", Schema.DOUBLE, -0.25);
            send("short", Schema.INT16, (short) -300);
            send("instant", Schema.INSTANT, Instant.parse("2026-03-04T05:06:07.089Z"));
            send("local", Schema.LOCAL_DATE_TIME, LocalDateTime.parse("2026-03-04T05:06:07"));
            send("native", Schema.PROTOBUF_NATIVE(Type.class), Type.newBuilder().setName("pump").addFields(field).build());
            send("listed", Schema.PROTOBUF(SourceCodeInfo.Location.class), SourceCodeInfo.Location.newBuilder().addPath(1).addPath(300).build());
            for (KeyValueEncodingType encoding : KeyValueEncodingType.values()) {
                send(encoding.name(), Schema.KeyValue(Schema.STRING, Schema.AVRO(Reading.class), encoding), new KeyValue<>("pump", new Reading()));
            }
            c.newProducer(Schema.AUTO_PRODUCE_BYTES()).topic("shape-avro").create()
                    .newMessage(Schema.NATIVE_AVRO(Schema.AVRO(Reading.class).getNativeSchema().get())).value(new byte[] {1, 2}).send();
        }
    }
}
