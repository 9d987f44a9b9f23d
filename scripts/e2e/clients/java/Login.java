import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.api.*;

/**
 * Tests that the official Java client is accepted with a client certificate and rejected without one.
 *
 * <pre>java Login.java FOLDER TLS-HOST:PORT HTTPS-HOST:PORT</pre>
 *
 * FOLDER holds the certificates that the broker was started with, see scripts/e2e/clients/run.
 */
public class Login {
    public static void main(String[] args) throws Exception {
        String certs = args[0] + "/certs/";
        for (String url : new String[] {"pulsar+ssl://" + args[1], "https://" + args[2]}) {
            ClientBuilder anonymous = PulsarClient.builder().serviceUrl(url).tlsTrustCertsFilePath(certs + "cacert.pem").enableTlsHostnameVerification(true);
            roundTrip(anonymous.clone().authentication(AuthenticationFactory.TLS(certs + "client-cert.pem", certs + "client-key.pem")));
            try {
                roundTrip(anonymous.operationTimeout(5, TimeUnit.SECONDS));
                throw new AssertionError("accepted without a certificate at " + url);
            } catch (PulsarClientException e) {
                if (!e.getMessage().matches("(?s).*(not authorized|Forbidden).*")) {
                    throw e;
                }
            }
        }
        System.out.println("java login: 4 passed, 0 failed");
    }

    /** Publishes and consumes one message. */
    static void roundTrip(ClientBuilder how) throws PulsarClientException {
        String topic = "persistent://private/auth/login-java";
        try (PulsarClient client = how.build()) {
            Consumer<byte[]> consumer = client.newConsumer().topic(topic).subscriptionName("s").subscribe();
            client.newProducer().topic(topic).create().send(new byte[1]);
            consumer.acknowledge(consumer.receive(30, TimeUnit.SECONDS).getMessageId());
        }
    }
}
