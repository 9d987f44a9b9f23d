package doctor

import (
	"cmp"
	"context"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/uplink"
)

// checkMQTT checks who may use the MQTT listeners, and whether their messages reach the cloud.
func (d *doctor) checkMQTT(context.Context) {
	if !d.MQTTEnabled() {
		return
	}
	if d.MQTT.ACLFile != "" {
		if _, err := creds.ReadACL(d.MQTT.ACLFile); err != nil {
			d.report(Fail, "mqtt", "mqtt.acl_file: "+err.Error(), "install a valid file; a broker that starts without one denies all MQTT topics")
		} else {
			d.report(OK, "mqtt", "mqtt.acl_file is valid", "")
		}
	} else if d.Auth.Enabled {
		d.report(Note, "mqtt", "without mqtt.acl_file, clients need the produce and consume permissions on "+d.MQTT.Topic, "grant them through the admin API, or set mqtt.acl_file")
	}
	d.checkMQTTRoutes()
}

func (d *doctor) checkMQTTRoutes() {
	if d.Uplink.URL == "" {
		return
	}
	routes := config.UplinkOptions(&d.Config, cmp.Or(d.Edge.ID, "doctor"))
	for _, topic := range d.MQTTTopics() {
		if uplink.Forwards(routes, topic) {
			d.report(OK, "mqtt", "the messages in "+topic.String()+" are forwarded to the cloud", "")
		} else {
			d.report(Note, "mqtt", "the messages in "+topic.String()+" stay on this device", "to forward them, add the topic to uplink.routes")
		}
	}
}
