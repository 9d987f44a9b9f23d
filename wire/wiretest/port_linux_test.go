package wiretest_test

import (
	"errors"
	"net"
	"syscall"
	"testing"

	"wayside/wire/wiretest"
)

func TestReservedAddressRefusesConnectionsUnlessAServerListens(t *testing.T) {
	addr := wiretest.ReservedAddr(t)

	for range 2 {
		if _, err := net.Dial("tcp", addr); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Fatalf("without a server: %v", err)
		}

		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}

		conn, err := net.Dial("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}

		conn.Close()
		l.Close()
	}
}

// Linux chooses among about 7,000 ports by default, so unreserved ones would be taken about 70 times.
func TestReservedAddressIsNotGivenToAnotherListener(t *testing.T) {
	reserved := map[string]bool{}
	for range 100 {
		reserved[wiretest.ReservedAddr(t)] = true
	}

	for range 5000 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}

		l.Close()
		if reserved[l.Addr().String()] {
			t.Fatalf("a listener on port 0 got the reserved address %s", l.Addr())
		}
	}
}
