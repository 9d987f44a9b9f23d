package memory

import (
	"errors"
	"math/rand/v2"
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// testClient is a Client with one charge, which it releases when it is evicted.
type testClient struct {
	*Client
	charge Charge
	cause  error
}

func connect(l *Limiter, role, host string) *testClient {
	c := &testClient{}
	c.Client = l.NewClient(host, func(cause error) {
		c.cause = cause
		c.charge.Release()
		c.Close()
	})
	c.SetRole(role)
	c.charge = c.NewCharge()

	return c
}

func (c *testClient) grow(n int64) bool { return c.charge.TrySet(c.charge.Bytes()+n) == nil }

// fill opens connections of 16 KiB until one is refused, and returns the others.
func fill(l *Limiter, role string, host func(i int) string) (all []*testClient) {
	for i := range 10000 {
		c := connect(l, role, host(i))
		if !c.grow(16 << 10) {
			c.Close()
			break
		}

		all = append(all, c)
	}

	return all
}

func countEvicted(all []*testClient) (n int) {
	for _, c := range all {
		if errors.Is(c.cause, ErrEvicted) {
			n++
		}
	}

	return n
}

func TestLargeConnectionLeavesAReserve(t *testing.T) {
	l := NewLimiter(32 << 20)
	large := connect(l, "", "a")

	for large.grow(1000) {
	}

	if small := connect(l, "", "a"); !small.grow(16<<10) || large.cause != nil {
		t.Fatalf("the newcomer holds %d bytes, and the large connection ended with %v",
			small.charge.Bytes(), large.cause)
	}
}

func TestEqualClientsUseAllMemoryAndDoNotEvictEachOther(t *testing.T) {
	for _, host := range []func(int) string{strconv.Itoa, func(int) string { return "a" }} {
		l := NewLimiter(32 << 20)
		all := fill(l, "sensor", host)
		if want := int(l.Objects().Limit() >> 14); len(all) != want || countEvicted(all) != 0 {
			t.Errorf("%d clients were admitted and %d evicted, want %d and 0", len(all), countEvicted(all), want)
		}
	}
}

func TestLargestHolderIsEvictedForANewcomer(t *testing.T) {
	for _, newcomer := range [][2]string{{"other", "a"}, {"greedy", "b"}} {
		l := NewLimiter(32 << 20)
		bystander := connect(l, "bystander", "a")
		bystander.grow(1 << 20)
		all := fill(l, "greedy", func(int) string { return "a" })
		if !connect(l, newcomer[0], newcomer[1]).grow(32 << 10) {
			t.Errorf("%v was refused", newcomer)
		}

		if countEvicted(all) != 2 || bystander.cause != nil {
			t.Errorf("%v evicted %d connections, want 2; the bystander ended with %v",
				newcomer, countEvicted(all), bystander.cause)
		}
	}
}

func TestHolderTreeTracksTheLargestAndEmpties(t *testing.T) {
	l := NewLimiter(1 << 40)
	random := rand.New(rand.NewPCG(1, 2))
	name := func() string { return strconv.Itoa(random.IntN(4)) }
	all := make([]*testClient, 60)

	for i := range all {
		all[i] = connect(l, name(), name())
	}

	for range 5000 {
		switch i := random.IntN(len(all)); random.IntN(8) {
		case 0:
			all[i].Close()
			all[i].charge.Release()
			all[i] = connect(l, name(), name())
		case 1:
			all[i].SetRole(name())
		default:
			all[i].charge.Set(random.Int64N(20))
		}

		for _, c := range all {
			for h := &c.node; h.parent != nil; h = h.parent {
				n := h.held[resourceObjects].bytes
				if n > 0 && n > h.parent.largestChild(resourceObjects).held[resourceObjects].bytes {
					t.Fatal("a holder is larger than the largest of its siblings")
				}
			}
		}
	}

	for _, c := range all {
		c.Close()
	}

	if root := &l.holders.root; len(root.children) != 0 || root.held[resourceObjects].bytes != 0 {
		t.Errorf("%d roles and %d bytes remain", len(root.children), root.held[resourceObjects].bytes)
	}
}

func TestSharedTopicDoesNotMakeItsUsersLarge(t *testing.T) {
	l := NewLimiter(32 << 20)
	topic := l.NewTopicAccount()
	topic.Add(1 << 20)
	all := fill(l, "", func(int) string { return "a" })
	held := func(c *testClient) int64 { return c.node.held[resourceObjects].bytes - c.charge.Bytes() }
	var users []User
	for i, c := range all {
		users = append(users, topic.AddUser(c.Owner()))
		if want := int64(1<<20) / int64(i+1); held(all[0]) != want {
			t.Fatalf("the oldest of %d users holds %d bytes of the topic, want %d", i+1, held(all[0]), want)
		}
	}

	if connect(l, "", "a").grow(16<<10) || countEvicted(all) != 0 {
		t.Errorf("an equal newcomer was admitted, or %d users were evicted", countEvicted(all))
	}

	for _, u := range users[:len(users)-1] {
		u.Remove()
	}

	if last := all[len(all)-1]; held(all[0]) != 0 || held(last) != 1<<20 {
		t.Errorf("a former user holds %d bytes, and the only one %d", held(all[0]), held(last))
	}

	l.Pin(topic)
	if n := held(all[len(all)-1]); n != 0 {
		t.Errorf("the user of a pinned topic holds %d bytes of it", n)
	}
}

func TestNewcomersWaitUntilAnEvictedClientHasEnded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(32 << 20)
		large := l.NewClient("a", func(error) {}) // it ends only later
		large.SetRole("")
		charge := large.NewCharge()
		for charge.TrySet(charge.Bytes()+1000) == nil {
		}

		go func() {
			time.Sleep(time.Second)
			large.AwaitEvicted(l.Objects().Limit(), time.Hour) // it must not wait for itself
			charge.Release()
			large.Close()
		}()
		start := time.Now()

		for i := range l.Objects().Limit() >> 15 {
			c := connect(l, "", "a")
			if c.AwaitEvicted(16<<10, time.Minute); !c.grow(16 << 10) {
				t.Errorf("newcomer %d was refused", i)
				break
			}
		}

		if waited := time.Since(start); waited != time.Second {
			t.Errorf("the newcomers waited for %s, want 1s", waited)
		}

		time.Sleep(time.Second)
	})
}
