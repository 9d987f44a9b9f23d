// An ESP32 that publishes a reading every 10 seconds and switches a relay on command.
//
// It needs the Arduino library "MQTT" (arduino-mqtt). Unlike PubSubClient, it can publish with QoS 1, so the sketch learns
// when a reading is on the gateway's disk.
#include <MQTT.h>
#include <WiFi.h>

const char WIFI_NAME[] = "your network";
const char WIFI_PASSWORD[] = "your password";
const char HOST[] = "gateway";  // the host name or IP address of Wayside
const int PORT = 1883;
const char CLIENT_ID[] = "boiler";  // must be unique
const char *USER = nullptr;         // set both if authentication is enabled
const char *PASSWORD = nullptr;

const int RELAY_PIN = 2;
const unsigned long INTERVAL_MS = 10000;

WiFiClient network;
MQTTClient mqtt(512);  // the largest packet, in bytes
unsigned long lastReading = 0;
char unsent[32] = "";  // the reading that Wayside has not acknowledged yet

void onCommand(String &topic, String &payload) { digitalWrite(RELAY_PIN, payload == "on" ? HIGH : LOW); }

bool connectToBroker() {
  return WiFi.status() == WL_CONNECTED && mqtt.connect(CLIENT_ID, USER, PASSWORD) &&
         mqtt.subscribe("commands/boiler/relay", 1) && mqtt.publish("status/boiler", "online", true, 1);
}

void setup() {
  Serial.begin(115200);
  pinMode(RELAY_PIN, OUTPUT);
  WiFi.begin(WIFI_NAME, WIFI_PASSWORD);

  mqtt.begin(HOST, PORT, network);
  mqtt.onMessage(onCommand);
  mqtt.setWill("status/boiler", "offline", true, 1);
  mqtt.setCleanSession(false);  // Wayside queues commands while the board is offline
  mqtt.setTimeout(5000);        // an acknowledgement waits for the SD card, which can exceed the default of one second
}

void loop() {
  if (!mqtt.loop() && !connectToBroker()) {
    delay(1000);
    return;
  }
  if (unsent[0] == '\0' && millis() - lastReading >= INTERVAL_MS) {
    lastReading = millis();
    snprintf(unsent, sizeof unsent, "{\"celsius\":%.1f}", temperatureRead());  // the chip's own sensor
  }
  // With QoS 1, publish returns true only after the acknowledgement. Otherwise the next pass sends the reading again.
  if (unsent[0] != '\0' && mqtt.publish("sensors/boiler", unsent, false, 1)) {
    Serial.printf("on disk: %s\n", unsent);
    unsent[0] = '\0';
  }
  delay(10);
}
