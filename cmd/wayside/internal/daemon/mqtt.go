package daemon

import (
	"context"

	"wayside/cmd/wayside/internal/config"
	"wayside/cmd/wayside/internal/creds"
	"wayside/cmd/wayside/internal/exit"
	"wayside/cmd/wayside/internal/host"
	"wayside/edge"
	"wayside/edge/frontend/clients"
	"wayside/edge/frontend/listener"
	"wayside/edge/frontend/mqtt"
	"wayside/edge/frontend/mqtt/acl"
	"wayside/edge/frontend/mqtt/websocket"
)

// configureMQTT sets s.mqttOptions and reads the ACL. As with other credential files, an invalid
// ACL is fatal only on the first start. Later starts deny all MQTT topics and serve everything else.
func (s *server) configureMQTT() error {
	if !s.MQTTEnabled() {
		return nil
	}
	o := config.MQTTOptions(&s.Config)
	o.Version = "Wayside " + host.ReadBuild().Version
	o.Tap, o.UserDeleted = &s.tap, s.inbound.UserDeleted
	s.mqttOptions = &o
	if s.MQTT.ACLFile == "" {
		return nil
	}
	var err error
	if o.ACL, err = creds.ReadACL(s.MQTT.ACLFile); err == nil {
		s.acl = o.ACL
		return nil
	}
	if !s.dataDir.Exists {
		return &exit.Error{Code: exit.Usage, Lines: []string{"cannot use mqtt.acl_file: " + err.Error()}}
	}
	o.ACL = acl.Unavailable()
	s.log.Error("failed to load mqtt.acl_file; MQTT clients can neither publish nor subscribe", "problem", err)
	s.aclProblem.Store(&edge.Problem{Code: "mqtt_acl", Severity: edge.SeverityError,
		Message: "mqtt.acl_file: " + err.Error() + "; MQTT clients can neither publish nor subscribe until you fix it and run wayside reload"})
	return nil
}

// readACL reads the ACL for a reload. It returns nil if the broker uses none. After an error,
// health reports that the previous ACL is still in use.
func (s *server) readACL() (*acl.List, error) {
	if s.mqttOptions == nil || s.MQTT.ACLFile == "" {
		return nil, nil
	}
	list, err := creds.ReadACL(s.MQTT.ACLFile)
	if err != nil {
		s.aclProblem.CompareAndSwap(nil, &edge.Problem{Code: "mqtt_acl", Severity: edge.SeverityWarning,
			Message: "mqtt.acl_file: " + err.Error() + "; using the previous content until you fix it and run wayside reload"})
		return nil, &exit.Error{Code: exit.Usage, Lines: []string{"cannot use mqtt.acl_file: " + err.Error()}}
	}
	return list, nil
}

// startMQTT recovers the MQTT sessions and serves the MQTT listeners. Without a listener, it removes
// the subscriptions of an earlier run, whose backlog would otherwise fill the quota.
func (s *server) startMQTT() error {
	if s.mqttOptions == nil {
		if err := mqtt.Disable(context.Background(), s.broker, s.store); err != nil {
			s.log.Warn("failed to delete the subscriptions of the disabled MQTT listener; the next start tries again", "err", err)
		}
		return nil
	}
	o := *s.mqttOptions
	o.Options = s.listenerOptions(clients.MQTT)
	server, err := mqtt.New(s.broker, s.store, o)
	if err != nil {
		return exit.New(exit.Failure, "cannot start the MQTT listener", s.dataDir.Path, err.Error())
	}
	s.mqttServer.Store(server)
	l, ws := &s.listeners, websocket.Options{Origins: s.MQTT.WSOrigins, KnownHost: s.knownHosts()}
	s.serveEndpoints("MQTT", server.Serve, server.Close, listener.Endpoint{Listener: l.mqtt}, s.secure(l.mqttTLS),
		listener.Endpoint{Listener: l.mqttWS, Upgrade: ws.Upgrade}, listener.Endpoint{Listener: l.mqttWSS, TLS: s.inbound.TLS, Upgrade: ws.Upgrade})
	return nil
}

// mqttProblems returns the health problems of the MQTT front end and its ACL.
func (s *server) mqttProblems() (l edge.Problems) {
	if server := s.mqttServer.Load(); server != nil {
		l = server.Problems()
	}
	if p := s.aclProblem.Load(); p != nil {
		l = append(l, *p)
	}
	return l
}
