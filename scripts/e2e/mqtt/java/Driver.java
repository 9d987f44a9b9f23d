import static java.nio.charset.StandardCharsets.UTF_8;

import com.google.gson.Gson;
import com.hivemq.client.mqtt.*;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt3.*;
import com.hivemq.client.mqtt.mqtt3.exceptions.*;
import com.hivemq.client.mqtt.mqtt3.message.publish.Mqtt3Publish;
import com.hivemq.client.mqtt.mqtt5.*;
import com.hivemq.client.mqtt.mqtt5.datatypes.Mqtt5UserProperties;
import com.hivemq.client.mqtt.mqtt5.exceptions.*;
import com.hivemq.client.mqtt.mqtt5.message.publish.*;
import java.io.*;
import java.net.*;
import java.nio.file.*;
import java.security.*;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.*;
import java.util.concurrent.*;
import javax.net.ssl.*;

/** The driver for the HiveMQ MQTT client. ../doc.go describes its protocol. */
public class Driver {
    static class Message {
        String topic, payload = "", contentType, responseTopic, correlation;
        int qos;
        boolean retain, utf8;
        long expiry;
        List<List<String>> user = new ArrayList<>();

        byte[] bytes() {
            return Base64.getDecoder().decode(payload);
        }
    }

    static class Request {
        String url, id, user, password, ca, cert;
        int version, qos;
        boolean persistent, noLocal, retainAsPublished;
        Message will;
        List<String> filters = List.of();
        List<Message> publish = List.of();
    }

    static class Outcome {
        int connack;
        boolean sessionPresent;
        List<Integer> granted = new ArrayList<>(), acks = new ArrayList<>();
        String error;
    }

    public static void main(String[] args) throws Exception {
        var server = new ServerSocket(0, 64, InetAddress.getByName("127.0.0.1"));
        var threads = Executors.newCachedThreadPool();
        threads.submit(() -> {
            while (true) {
                threads.submit(new Driver(server.accept())::run);
            }
        });
        System.out.println(server.getLocalPort());
        System.in.readAllBytes();
        System.exit(0);
    }

    final Gson gson = new Gson();
    final Socket control;
    final PrintStream events;
    final Outcome outcome = new Outcome();
    Callable<CompletableFuture<Void>> disconnect;

    Driver(Socket control) throws IOException {
        this.control = control;
        control.setTcpNoDelay(true);
        events = new PrintStream(control.getOutputStream(), true, UTF_8);
    }

    Void run() throws Exception {
        try (control) {
            var input = new BufferedReader(new InputStreamReader(control.getInputStream(), UTF_8));
            var request = gson.fromJson(input.readLine(), Request.class);
            try {
                if (request.version == 5) {
                    carryOut5(request);
                } else {
                    carryOut3(request);
                }
            } catch (Exception e) {
                outcome.error = e.toString();
                if (e.getCause() instanceof Mqtt5ConnAckException refusal) {
                    outcome.connack = refusal.getMqttMessage().getReasonCode().getCode();
                } else if (e.getCause() instanceof Mqtt3ConnAckException refusal) {
                    outcome.connack = refusal.getMqttMessage().getReturnCode().getCode();
                }
            }
            report("outcome", outcome);
            input.readLine();
            return disconnect.call().get();
        }
    }

    void report(String kind, Object value) {
        events.println(gson.toJson(Map.of(kind, value)));
    }

    MqttClientBuilder builder(Request r) throws Exception {
        var url = URI.create(r.url);
        var builder = MqttClient.builder().identifier(r.id).serverHost(url.getHost()).serverPort(url.getPort())
            .addDisconnectedListener(context -> report("closed", true));
        if (r.url.startsWith("ws")) {
            builder = builder.webSocketConfig().serverPath(url.getPath().substring(1)).applyWebSocketConfig();
        }
        if (r.ca != null) {
            builder = builder.sslConfig().trustManagerFactory(trust(r.ca)).keyManagerFactory(r.cert == null ? null : keys(r.cert)).applySslConfig();
        }
        return builder;
    }

    void carryOut3(Request r) throws Exception {
        var builder = builder(r).useMqttVersion3();
        if (r.user != null) {
            builder = builder.simpleAuth().username(r.user).password(r.password.getBytes(UTF_8)).applySimpleAuth();
        }
        var client = builder.willPublish(r.will == null ? null : publish3(r.will)).buildAsync();
        disconnect = client::disconnect;
        client.publishes(MqttGlobalPublishFilter.ALL, p -> report("message", message(p.getTopic(), p.getPayloadAsBytes(), p.getQos(), p.isRetain())));
        outcome.sessionPresent = client.connectWith().cleanSession(!r.persistent).send().get().isSessionPresent();
        for (var filter : r.filters) {
            var suback = client.subscribeWith().topicFilter(filter).qos(MqttQos.fromCode(r.qos)).send()
                .exceptionally(e -> ((Mqtt3SubAckException) e).getMqttMessage()).get();
            outcome.granted.add(suback.getReturnCodes().get(0).getCode());
        }
        for (var m : r.publish) {
            client.publish(publish3(m)).get();
            if (m.qos > 0) {
                outcome.acks.add(0);
            }
        }
    }

    void carryOut5(Request r) throws Exception {
        var builder = builder(r).useMqttVersion5();
        if (r.user != null) {
            builder = builder.simpleAuth().username(r.user).password(r.password.getBytes(UTF_8)).applySimpleAuth();
        }
        var client = builder.willPublish(r.will == null ? null : publish5(r.will)).buildAsync();
        disconnect = client::disconnect;
        client.publishes(MqttGlobalPublishFilter.ALL, p -> report("message", message5(p)));
        outcome.sessionPresent = client.connectWith().cleanStart(!r.persistent).sessionExpiryInterval(r.persistent ? 3600 : 0).send().get().isSessionPresent();
        for (var filter : r.filters) {
            var suback = client.subscribeWith().topicFilter(filter).qos(MqttQos.fromCode(r.qos)).noLocal(r.noLocal)
                .retainAsPublished(r.retainAsPublished).send().exceptionally(e -> ((Mqtt5SubAckException) e).getMqttMessage()).get();
            outcome.granted.add(suback.getReasonCodes().get(0).getCode());
        }
        for (var m : r.publish) {
            try {
                var result = client.publish(publish5(m)).get();
                if (result instanceof Mqtt5PublishResult.Mqtt5Qos1Result qos1) {
                    outcome.acks.add(qos1.getPubAck().getReasonCode().getCode());
                } else if (result instanceof Mqtt5PublishResult.Mqtt5Qos2Result qos2) {
                    outcome.acks.add(qos2.getPubRec().getReasonCode().getCode());
                } else if (result.getError().isPresent()) {
                    throw new ExecutionException(result.getError().get());
                }
            } catch (ExecutionException e) {
                if (!(e.getCause() instanceof Mqtt5PubAckException refusal)) {
                    throw e;
                }
                outcome.acks.add(refusal.getMqttMessage().getReasonCode().getCode());
            }
        }
    }

    static Mqtt3Publish publish3(Message m) {
        return Mqtt3Publish.builder().topic(m.topic).payload(m.bytes()).qos(MqttQos.fromCode(m.qos)).retain(m.retain).build();
    }

    static Mqtt5Publish publish5(Message m) {
        var user = Mqtt5UserProperties.builder();
        m.user.forEach(pair -> user.add(pair.get(0), pair.get(1)));
        var builder = Mqtt5Publish.builder().topic(m.topic).payload(m.bytes()).qos(MqttQos.fromCode(m.qos)).retain(m.retain)
            .contentType(m.contentType).responseTopic(m.responseTopic).userProperties(user.build())
            .correlationData(m.correlation == null ? null : m.correlation.getBytes(UTF_8))
            .payloadFormatIndicator(m.utf8 ? Mqtt5PayloadFormatIndicator.UTF_8 : null);
        return (m.expiry == 0 ? builder : builder.messageExpiryInterval(m.expiry)).build();
    }

    static Message message(Object topic, byte[] payload, MqttQos qos, boolean retain) {
        var m = new Message();
        m.topic = topic.toString();
        m.payload = Base64.getEncoder().encodeToString(payload);
        m.qos = qos.getCode();
        m.retain = retain;
        return m;
    }

    static Message message5(Mqtt5Publish p) {
        var m = message(p.getTopic(), p.getPayloadAsBytes(), p.getQos(), p.isRetain());
        m.contentType = p.getContentType().map(Object::toString).orElse(null);
        m.responseTopic = p.getResponseTopic().map(Object::toString).orElse(null);
        m.correlation = p.getCorrelationData().map(data -> UTF_8.decode(data).toString()).orElse(null);
        m.utf8 = p.getPayloadFormatIndicator().orElse(null) == Mqtt5PayloadFormatIndicator.UTF_8;
        m.expiry = p.getMessageExpiryInterval().orElse(0);
        p.getUserProperties().asList().forEach(pair -> m.user.add(List.of(pair.getName().toString(), pair.getValue().toString())));
        return m;
    }

    static byte[] pemBlock(String path, String type) throws IOException {
        return Base64.getMimeDecoder().decode(Files.readString(Path.of(path)).split("-----(BEGIN|END) " + type + "-----")[1]);
    }

    static Certificate certificate(String path) throws Exception {
        return CertificateFactory.getInstance("X.509").generateCertificate(new ByteArrayInputStream(pemBlock(path, "CERTIFICATE")));
    }

    static KeyStore emptyStore() throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    static TrustManagerFactory trust(String path) throws Exception {
        var store = emptyStore();
        store.setCertificateEntry("ca", certificate(path));
        var factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory;
    }

    static KeyManagerFactory keys(String path) throws Exception {
        var store = emptyStore();
        var key = KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(pemBlock(path, "PRIVATE KEY")));
        store.setKeyEntry("client", key, new char[0], new Certificate[] {certificate(path)});
        var factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, new char[0]);
        return factory;
    }
}
