import java.util.Scanner;
import org.eclipse.paho.client.mqttv3.*;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

/**
 * Publishes values with QoS 1 and Paho's default limit of messages in flight.
 *
 * <p>Arguments: URL USER PASSWORD COUNT INTERVAL-MS. It prints "connected", waits for a line of input, publishes, and prints the
 * number of values that Paho has refused.
 */
public class Publish {
    public static void main(String[] args) throws Exception {
        MqttConnectOptions options = new MqttConnectOptions();
        options.setUserName(args[1]);
        options.setPassword(args[2].toCharArray());

        MqttAsyncClient client = new MqttAsyncClient(args[0], "paho-java", new MemoryPersistence());
        client.connect(options).waitForCompletion();
        System.out.println("connected");
        new Scanner(System.in).nextLine();

        int refused = 0;
        for (int i = 0; i < Integer.parseInt(args[3]); i++) {
            try {
                client.publish("home/plc/value", Integer.toString(i).getBytes(), 1, false);
            } catch (MqttException e) {
                if (e.getReasonCode() != MqttException.REASON_CODE_MAX_INFLIGHT) {
                    throw e;
                }
                refused++;
            }
            Thread.sleep(Long.parseLong(args[4]));
        }

        client.disconnect().waitForCompletion(); // waits for the messages in flight
        client.close();
        System.out.println(refused);
    }
}
