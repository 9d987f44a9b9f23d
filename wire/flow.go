package wire

import "wayside/wire/pulsarpb"

// Flow is a FLOW command, which grants permits for more messages.
type Flow struct {
	ConsumerID uint64
	Permits    uint32
}

// ParseFlow parses a serialized BaseCommand into flow. Both fields are required.
func ParseFlow(cmd []byte, flow *Flow) error {
	const typ = pulsarpb.BaseCommand_FLOW
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}

	*flow = Flow{}
	var hasConsumer, hasPermits bool
	f := scanner{rest: sub}
	for f.next() {
		switch {
		case f.varint(1):
			flow.ConsumerID = f.v
			hasConsumer = true
		case f.varint(2):
			flow.Permits = uint32(f.v)
			hasPermits = true
		}
	}

	if f.bad {
		return malformed(typ, "invalid protobuf")
	}

	if !hasConsumer || !hasPermits {
		return malformed(typ, "consumer_id or messagePermits missing")
	}

	return nil
}
