package proxy

import (
	"errors"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"wayside/edge/frontend/tap"
	"wayside/wire"
	"wayside/wire/pulsarpb"
	"wayside/wire/wiretest"
)

const timeout = time.Minute

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func listen(t *testing.T) *wiretest.Listener {
	l := must(wiretest.Listen(timeout))
	t.Cleanup(func() { l.Close() })
	return l
}

// serve runs a proxy and returns a function that sends CONNECT to it on a new connection.
func serve(t *testing.T, to *wiretest.Listener, specs ...string) func(broker string) *wiretest.Peer {
	o := Options{To: "pulsar://" + to.Addr(), Record: func(tap.Record) error { return nil }, Warn: func(error) {}}
	for _, spec := range specs {
		o.Faults = append(o.Faults, must(ParseFault(spec)))
	}
	l := must(net.Listen("tcp", "127.0.0.1:0"))
	var serving sync.WaitGroup
	serving.Go(func() { must(New(o)).Serve(t.Context(), l) })
	t.Cleanup(serving.Wait)
	return func(broker string) *wiretest.Peer {
		client := must(wiretest.Dial(l.Addr().String(), timeout))
		t.Cleanup(func() { client.Close() })
		client.Send(&pulsarpb.CommandConnect{ClientVersion: new("test"), ProxyToBrokerUrl: &broker})
		return client
	}
}

func accept(t *testing.T, l *wiretest.Listener) *wiretest.Peer {
	broker := must(l.Accept())
	t.Cleanup(func() { broker.Close() })
	must(broker.Expect(pulsarpb.BaseCommand_CONNECT))
	return broker
}

func TestProxyDialsOnlyBrokersFromLookups(t *testing.T) {
	service, owner := listen(t), listen(t)
	connect := serve(t, service)
	must(connect(owner.Addr()).Expect(pulsarpb.BaseCommand_ERROR))
	client := connect("")
	accept(t, service).Send(&pulsarpb.CommandLookupTopicResponse{RequestId: new(uint64(1)), BrokerServiceUrl: new("pulsar://" + owner.Addr())})
	if !must(client.Expect(pulsarpb.BaseCommand_LOOKUP_RESPONSE)).GetLookupTopicResponse().GetProxyThroughServiceUrl() {
		t.Error("the response sends the client past the proxy")
	}
	connect(owner.Addr())
	accept(t, owner)
}

func TestEachFaultAltersItsFrame(t *testing.T) {
	service := listen(t)
	client := serve(t, service, "SEND#1:drop", "SEND#2:twice", "SEND#3:corrupt", "SEND#4:error=NotAllowedError", "SEND#5:delay=50ms", "SEND#7:close")("")
	broker := accept(t, service)
	start := time.Now()
	for i := range uint64(7) {
		client.SendEntry(&pulsarpb.CommandSend{ProducerId: new(uint64(1)), SequenceId: new(i + 1)}, must(wire.BuildPlain("p", 1, "", []byte("x"))))
	}
	for _, want := range []uint64{2, 2, 3, 5, 6} {
		got := must(broker.Expect(pulsarpb.BaseCommand_SEND))
		_, err := wire.ParseMessage(got.Entry)
		if sequence := got.GetSend().GetSequenceId(); sequence != want || (err != nil) != (want == 3) {
			t.Errorf("got SEND %d (%v), want %d", sequence, err, want)
		}
	}
	if time.Since(start) < 50*time.Millisecond {
		t.Error("no frame was delayed")
	}
	if e := must(client.Expect(pulsarpb.BaseCommand_SEND_ERROR)).GetSendError(); e.GetSequenceId() != 4 || e.GetError() != pulsarpb.ServerError_NotAllowedError {
		t.Errorf("got SEND_ERROR %v", e)
	}
	if err := errors.Join(client.ExpectClose(), broker.ExpectClose()); err != nil {
		t.Error(err)
	}
}

func TestASeedRepeatsTheFaults(t *testing.T) {
	hits := func(seed uint64) (frames []int) {
		p := must(New(Options{To: "pulsar://broker", Seed: seed, Faults: []Fault{must(ParseFault("ack%10:drop"))}}))
		for i := range 1000 {
			if p.faultFor(&wire.Summary{Command: "ACK"}).action != "" {
				frames = append(frames, i)
			}
		}
		return frames
	}
	if got := hits(1); len(got) < 50 || len(got) > 150 || !slices.Equal(got, hits(1)) || slices.Equal(got, hits(2)) {
		t.Errorf("faults at %v", got)
	}
}

func TestInvalidFaultsAreRejected(t *testing.T) {
	for _, spec := range []string{"", "SEND", "SNED:drop", "SEND#0:drop", "SEND%101:drop", "SEND%NaN:drop", "SEND:delay", "SEND:drop=1", "SEND:explode", "ACK:corrupt", "MESSAGE:error=NotAllowedError", "SEND:error=No"} {
		if _, err := ParseFault(spec); err == nil {
			t.Errorf("%q was accepted", spec)
		}
	}
}
