package api

// ListenersPath is where a GET returns Listeners.
const ListenersPath = "/admin/v2/wayside/mqtt/listeners"

// Listeners says how a device connects.
type Listeners struct {
	Listeners []Listener `json:"listeners"`
	Passwords bool       `json:"passwords"` // users of auth.basic.htpasswd_file can connect
	// CA is the root certificate at the end of tls.cert_file in PEM, or empty if that file ends with another.
	CA                string `json:"ca,omitempty"`
	RequireClientCert bool   `json:"requireClientCert"` // on the listeners with TLS
}

// Listener is one MQTT listener.
type Listener struct {
	Key      string `json:"key"` // the configuration key, such as listen.mqtt_tls
	Port     int    `json:"port"`
	TLS      bool   `json:"tls"`
	Loopback bool   `json:"loopback"` // only programs on this machine can connect
	// Hosts are the listener's addresses. With TLS, they are those that the certificate is valid for, and its DNS
	// names.
	Hosts []string `json:"hosts"`
}
