package memory

import "testing"

func TestThreeLargeOwnersLeaveRoomForANewcomer(t *testing.T) {
	l := NewLimiter(32 << 20)
	// createAll creates objects of 1 KiB for a new role and host until one is refused, and returns their number.
	createAll := func(name string) (n int64) {
		charge := l.Pinned().NewOwnedCharge(NewOwner(name, name), KindSessions)
		for charge.TrySet((n+1)<<10) == nil {
			n++
		}

		return n
	}
	large := []int64{createAll("first"), createAll("second"), createAll("third")}
	if n := createAll("newcomer"); n < 32 {
		t.Errorf("after owners of %v objects, a newcomer has room for %d, want at least 32", large, n)
	}
}
