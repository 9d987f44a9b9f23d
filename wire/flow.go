package wire

import "wayside/wire/pulsarpb"

// Flow is a FLOW command, which grants permits for more messages.
type Flow struct {
	ConsumerID uint64
	Permits    uint32
}

// ParseFlow parses a serialized BaseCommand into f. Both fields are required.
func ParseFlow(cmd []byte, f *Flow) error {
	const typ = pulsarpb.BaseCommand_FLOW
	sub, err := subCommand(cmd, typ)
	if err != nil {
		return err
	}
	*f = Flow{}
	var x field
	var hasConsumer, hasPermits bool
	for all := fields(sub); ; {
		ok, bad := all.next(&x)
		if bad {
			return malformed(typ, "invalid protobuf")
		}
		if !ok {
			break
		}
		switch {
		case x.varint(1):
			f.ConsumerID, hasConsumer = x.v, true
		case x.varint(2):
			f.Permits, hasPermits = uint32(x.v), true
		}
	}
	if !hasConsumer || !hasPermits {
		return malformed(typ, "consumer_id or messagePermits missing")
	}
	return nil
}
