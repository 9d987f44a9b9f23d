package packet

import "fmt"

// Reason is an MQTT 5.0 reason code. In a SUBACK, the values 0 to 2 are the granted QoS.
type Reason byte

// The reason codes (section 2.4) that the server sends or checks.
const (
	Success                           Reason = 0x00
	DisconnectWithWill                Reason = 0x04
	NoMatchingSubscribers             Reason = 0x10
	NoSubscriptionExisted             Reason = 0x11
	UnspecifiedError                  Reason = 0x80
	MalformedPacket                   Reason = 0x81
	ProtocolError                     Reason = 0x82
	ImplementationSpecificError       Reason = 0x83
	UnsupportedProtocolVersion        Reason = 0x84
	ClientIDNotValid                  Reason = 0x85
	BadUserNameOrPassword             Reason = 0x86
	NotAuthorized                     Reason = 0x87
	ServerUnavailable                 Reason = 0x88
	ServerBusy                        Reason = 0x89
	Banned                            Reason = 0x8A
	ServerShuttingDown                Reason = 0x8B
	BadAuthenticationMethod           Reason = 0x8C
	KeepAliveTimeout                  Reason = 0x8D
	SessionTakenOver                  Reason = 0x8E
	TopicNameInvalid                  Reason = 0x90
	PacketIDInUse                     Reason = 0x91
	PacketIDNotFound                  Reason = 0x92
	ReceiveMaximumExceeded            Reason = 0x93
	TopicAliasInvalid                 Reason = 0x94
	PacketTooLarge                    Reason = 0x95
	QuotaExceeded                     Reason = 0x97
	AdministrativeAction              Reason = 0x98
	PayloadFormatInvalid              Reason = 0x99
	WildcardSubscriptionsNotSupported Reason = 0xA2
)

// reasonNames also has the codes that the server never sends, so that a trace can name those of a client.
var reasonNames = map[Reason]string{
	Success:                           "success",
	DisconnectWithWill:                "disconnect with will message",
	NoMatchingSubscribers:             "no matching subscribers",
	NoSubscriptionExisted:             "no subscription existed",
	UnspecifiedError:                  "unspecified error",
	MalformedPacket:                   "malformed packet",
	ProtocolError:                     "protocol error",
	ImplementationSpecificError:       "implementation specific error",
	UnsupportedProtocolVersion:        "unsupported protocol version",
	ClientIDNotValid:                  "client identifier not valid",
	BadUserNameOrPassword:             "bad user name or password",
	NotAuthorized:                     "not authorized",
	ServerUnavailable:                 "server unavailable",
	ServerBusy:                        "server busy",
	Banned:                            "banned",
	ServerShuttingDown:                "server shutting down",
	BadAuthenticationMethod:           "bad authentication method",
	KeepAliveTimeout:                  "keep alive timeout",
	SessionTakenOver:                  "session taken over",
	TopicNameInvalid:                  "topic name invalid",
	PacketIDInUse:                     "packet identifier in use",
	PacketIDNotFound:                  "packet identifier not found",
	ReceiveMaximumExceeded:            "receive maximum exceeded",
	TopicAliasInvalid:                 "topic alias invalid",
	PacketTooLarge:                    "packet too large",
	QuotaExceeded:                     "quota exceeded",
	AdministrativeAction:              "administrative action",
	PayloadFormatInvalid:              "payload format invalid",
	WildcardSubscriptionsNotSupported: "wildcard subscriptions not supported",

	0x8F: "topic filter invalid",
	0x96: "message rate too high",
	0x9A: "retain not supported",
	0x9B: "QoS not supported",
	0x9C: "use another server",
	0x9D: "server moved",
	0x9E: "shared subscriptions not supported",
	0x9F: "connection rate exceeded",
	0xA0: "maximum connect time",
	0xA1: "subscription identifiers not supported",
}

// String returns the name that the standard uses, in lower case.
func (r Reason) String() string {
	if name, ok := reasonNames[r]; ok {
		return name
	}

	return fmt.Sprintf("reason code 0x%02X", byte(r))
}

// Failed reports whether r indicates a failure.
func (r Reason) Failed() bool {
	return r >= UnspecifiedError
}

// validIn reports whether r may appear in an acknowledgement of a PUBLISH or in a DISCONNECT.
func (r Reason) validIn(t Type) bool {
	switch r {
	case Success:
		return true
	case PacketIDNotFound:
		return t == TypePubrel || t == TypePubcomp
	case NoMatchingSubscribers, PacketIDInUse:
		return t == TypePuback || t == TypePubrec
	case UnspecifiedError, ImplementationSpecificError, NotAuthorized, TopicNameInvalid, QuotaExceeded,
		PayloadFormatInvalid:
		return t == TypePuback || t == TypePubrec || t == TypeDisconnect
	case UnsupportedProtocolVersion, ClientIDNotValid, BadUserNameOrPassword, ServerUnavailable, Banned:
		return false // only in CONNACK
	}

	return t == TypeDisconnect && (r == DisconnectWithWill || (r.Failed() && r <= WildcardSubscriptionsNotSupported))
}

// Error is a reason to refuse or close a connection.
type Error struct {
	Reason Reason // goes into the CONNACK or DISCONNECT packet
	Text   string // goes into the log
}

// Errorf returns an Error whose text is formatted as by fmt.Sprintf.
func Errorf(reason Reason, format string, args ...any) *Error {
	return &Error{Reason: reason, Text: fmt.Sprintf(format, args...)}
}

// Error returns the name of the reason and the text.
func (e *Error) Error() string {
	return e.Reason.String() + ": " + e.Text
}
