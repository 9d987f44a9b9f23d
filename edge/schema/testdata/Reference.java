import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.PrintStream;
import java.nio.file.Files;
import java.nio.file.Path;
import org.apache.avro.Schema;
import org.apache.pulsar.broker.service.schema.AvroSchemaCompatibilityCheck;
import org.apache.pulsar.broker.service.schema.exceptions.IncompatibleSchemaException;
import org.apache.pulsar.broker.service.schema.validator.SchemaDataValidator;
import org.apache.pulsar.common.policies.data.SchemaCompatibilityStrategy;
import org.apache.pulsar.common.protocol.schema.SchemaData;
import org.apache.pulsar.common.schema.SchemaType;

/**
 * Reads pairs of definitions, one JSON object per line, and adds the results of Pulsar's own checks:
 * java -cp "pulsar-4.0.7/lib/*" Reference.java PAIRS RESULTS
 */
public class Reference {
    static SchemaData data(JsonNode definition) {
        return SchemaData.builder().type(SchemaType.AVRO).user("").data(definition.toString().getBytes()).build();
    }

    static boolean valid(SchemaData s) {
        try {
            SchemaDataValidator.validateSchemaData(s);
            return true;
        } catch (Throwable e) {
            return false;
        }
    }

    static void check(ObjectNode result, String name, SchemaData old, SchemaData next, SchemaCompatibilityStrategy s) {
        try {
            new AvroSchemaCompatibilityCheck().checkCompatible(old, next, s);
            result.put(name, true);
        } catch (IncompatibleSchemaException e) {
            // Avro throws "Can't redefine" while formatting the error for an invalid default.
            result.put(e.getMessage().contains("Can't redefine") ? "broke" : name, e.getMessage().contains("Can't redefine"));
        } catch (Throwable e) {
            result.put("broke", true);
        }
    }

    static Schema parse(SchemaData s) {
        Schema.Parser parser = new Schema.Parser();
        parser.setValidateDefaults(false);
        return parser.parse(new String(s.getData()));
    }

    public static void main(String[] files) throws Exception {
        ObjectMapper mapper = new ObjectMapper();
        try (PrintStream out = new PrintStream(Files.newOutputStream(Path.of(files[1])))) {
            for (String line : Files.readAllLines(Path.of(files[0]))) {
                ObjectNode result = (ObjectNode) mapper.readTree(line);
                SchemaData old = data(result.get("old")), next = data(result.get("new"));
                if (!valid(old)) {
                    result.put("invalid", true);
                } else if (!valid(next)) {
                    result.put("newInvalid", 422);
                } else {
                    check(result, "backward", old, next, SchemaCompatibilityStrategy.BACKWARD);
                    check(result, "forward", old, next, SchemaCompatibilityStrategy.FORWARD);
                    result.put("same", parse(old).equals(parse(next)));
                }
                out.println(mapper.writeValueAsString(result));
            }
        }
    }
}
