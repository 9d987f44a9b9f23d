package wiretest

import "fmt"

// Mode is the fault that a Proxy applies to its connections.
type Mode int

const (
	// Pass forwards everything.
	Pass Mode = iota
	// Refuse stops listening. New connections are refused and existing ones continue.
	Refuse
	// Reset resets existing connections, and new ones immediately after accepting them.
	Reset
	// AcceptClose closes new connections immediately. Existing ones continue.
	AcceptClose
	// Blackhole drops all data in both directions. Connections stay open, and a close is not
	// propagated. New connections never reach the server.
	Blackhole
	// DropUp drops everything from clients, including a close.
	DropUp
	// DropDown drops everything from the server, including a close.
	DropDown
	// HalfOpen closes the server side of all connections without notifying the clients. Their data
	// is dropped from then on, even after a mode change. New connections never reach the server.
	HalfOpen
	// Stall delays everything, including new connections, until the mode changes. Nothing is lost.
	Stall

	modes int = iota
)

func modeNames() [modes]string {
	return [modes]string{"pass", "refuse", "reset", "accept-close", "blackhole", "swallow-up", "swallow-down",
		"half-open", "stall"}
}

// String returns the name that ParseMode accepts.
func (m Mode) String() string {
	if m < 0 || int(m) >= modes {
		return fmt.Sprintf("mode %d", int(m))
	}
	return modeNames()[m]
}

// ParseMode returns the mode with the given name.
func ParseMode(name string) (Mode, error) {
	for i, n := range modeNames() {
		if n == name {
			return Mode(i), nil
		}
	}
	return 0, fmt.Errorf("unknown proxy mode %q, want one of %v", name, modeNames())
}

// Direction is a direction of data flow through a Proxy.
type Direction int

const (
	Up   Direction = iota // from client to server
	Down                  // from server to client
)

// String returns "up" or "down".
func (d Direction) String() string {
	if d == Up {
		return "up"
	}
	return "down"
}

// drops reports whether the mode drops data in direction d.
func (m Mode) drops(d Direction) bool {
	switch m {
	case Blackhole, HalfOpen:
		return true
	case DropUp:
		return d == Up
	case DropDown:
		return d == Down
	}
	return false
}
