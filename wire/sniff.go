package wire

import (
	"bytes"
	"fmt"
	"slices"
)

// WrongProtocolError means that a connection starts with a recognized protocol other than Pulsar's.
type WrongProtocolError struct {
	Protocol string // such as "TLS" or "HTTP"
	Hint     string // how to fix the client's configuration
	Err      error  // why the bytes are not a valid frame
}

func (e *WrongProtocolError) Error() string {
	return fmt.Sprintf("wire: received %s instead of the Pulsar protocol: %s", e.Protocol, e.Hint)
}

func (e *WrongProtocolError) Unwrap() error { return e.Err }

// sniff turns an error in the first frame into a WrongProtocolError if it recognizes the buffered
// bytes. Read as a size, every recognized prefix exceeds the frame limit, so no valid frame is
// affected.
func (r *Reader) sniff(err error) error {
	if r.started {
		return err
	}

	protocol, hint := recognize(r.buf[r.r:r.w])
	if protocol == "" {
		return err
	}

	return &WrongProtocolError{Protocol: protocol, Hint: hint, Err: err}
}

func recognize(b []byte) (protocol, hint string) {
	switch {
	case b[0] == 0x16 && b[1] == 0x03: // handshake record, major version 3
		return "TLS", "use the TLS port, or pulsar:// instead of pulsar+ssl://"
	case isHTTP(b):
		return "HTTP", "use the admin address for HTTP"
	case isMQTT(b):
		return "MQTT", "this port supports only Pulsar"
	case bytes.HasPrefix(b, []byte("PROXY")), bytes.HasPrefix(b, []byte("\r\n\r\n")):
		return "a PROXY protocol header", "disable the PROXY protocol for this port"
	case bytes.HasPrefix(b, []byte("SSH-")):
		return "SSH", "wrong port"
	case bytes.HasPrefix(b, []byte("AMQP")):
		return "AMQP", "wrong port"
	}

	return "", ""
}

// isHTTP recognizes the first four bytes of a request method or of the HTTP/2 preface.
func isHTTP(b []byte) bool {
	methods := []string{"GET ", "POST", "PUT ", "HEAD", "DELE", "OPTI", "PATC", "CONN", "TRAC", "PRI "}
	return slices.Contains(methods, string(b[:4]))
}

// isMQTT recognizes a CONNECT packet: the packet type, the remaining length, then the
// length-prefixed protocol name.
func isMQTT(b []byte) bool {
	if b[0] != 0x10 {
		return false
	}

	rest := b[1:]
	for len(rest) > 0 && rest[0] >= 0x80 {
		rest = rest[1:]
	}

	if len(rest) == 0 {
		return false
	}

	rest = rest[1:]

	return bytes.HasPrefix(rest, []byte("\x00\x04MQTT")) || bytes.HasPrefix(rest, []byte("\x00\x06MQIsdp"))
}
