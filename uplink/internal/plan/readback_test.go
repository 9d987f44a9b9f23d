package plan

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"wayside/uplink/internal/local"
	"wayside/wire"
	"wayside/wire/pulsarpb"
)

// scanned is an unbatched cloud entry.
type scanned struct {
	producer string
	sequence uint64
	size     int
}

// scanAll runs a read-back over entries at positions 1:first, 1:first+1 and so on.
func scanAll(t *testing.T, q ReadBackQuery, first int64, entries []scanned) ReadBackResult {
	t.Helper()
	s := &Scan{ReadBackQuery: &q, found: map[uint64]FoundMessage{}}
	for i, e := range entries {
		meta := &pulsarpb.MessageMetadata{ProducerName: &e.producer, SequenceId: &e.sequence, PublishTime: proto.Uint64(1)}
		entry, err := wire.Build(meta, make([]byte, e.size))
		if err != nil {
			t.Fatal(err)
		}
		if !s.Visit(MessageID{1, first + int64(i)}, entry) {
			break
		}
	}
	return s.Result(nil)
}

func TestReadBackProvesAbsenceOnlyWithoutGaps(t *testing.T) {
	// Message 9 is confirmed at 1:5, 10 to 13 are in doubt, and the cloud's highest ID is 12.
	q := ReadBackQuery{Start: MessageID{1, 5}, first: 10, from: 10, To: 14, ordered: true, names: []string{"edge"}, producer: "edge", highest: 12, MaxBytes: 4000}
	own := func(sequence uint64) scanned { return scanned{"edge", sequence, 3000} }
	other := scanned{"other", 11, 3000}
	for name, c := range map[string]struct {
		first   int64
		entries []scanned
		found   []uint64
		why     string
		err     error
	}{
		"one was refused":             {5, []scanned{own(9), own(10), other, own(12), other, other}, []uint64{10, 12}, "", nil},
		"confirmed entry deleted":     {6, []scanned{own(10), own(12)}, []uint64{10, 12}, "", nil},
		"entries in doubt deleted":    {7, []scanned{own(12)}, []uint64{12}, "no longer holds", nil},
		"too much of other producers": {5, []scanned{own(9), own(10), other, other, own(12)}, []uint64{10}, "more than 3 KiB", nil},
		"highest not yet readable":    {5, []scanned{own(9), own(10)}, []uint64{10}, "", errNotReadable},
	} {
		res := scanAll(t, q, c.first, c.entries)
		found := slices.Sorted(maps.Keys(res.Found))
		if !slices.Equal(found, c.found) || !errors.Is(res.Err, c.err) || (res.Inconclusive == "") != (c.why == "") || !strings.Contains(res.Inconclusive, c.why) {
			t.Errorf("%s: found %v, reason %q, error %v", name, found, res.Inconclusive, res.Err)
		}
	}
}

// contestedScan returns a scan for the first n messages of a restored topic, anchored at 1:1.
func contestedScan(n uint64, limit int) *Scan {
	q := &ReadBackQuery{Start: MessageID{1, 1}, To: n, highest: noSequence, Incarnation: "00000000000000a1", Contested: true, MaxBytes: limit}
	decode := func(m *wire.Message, visit func(wire.SingleMessage) error) error {
		return new(wire.BatchReader).UnpackParsed(m, 100, visit)
	}
	return &Scan{ReadBackQuery: q, decode: decode, found: map[uint64]FoundMessage{}}
}

// originalEntry returns message index as the original of the topic in contestedScan sent it.
func originalEntry(t *testing.T, index uint64, meta *pulsarpb.MessageMetadata, payload []byte) []byte {
	t.Helper()
	meta.ProducerName, meta.SequenceId, meta.PublishTime = proto.String("original"), &index, proto.Uint64(1)
	meta.Properties = []*pulsarpb.KeyValue{local.Property(OriginProperty, fmt.Sprint("00000000000000b0:", index))}
	entry, err := wire.Build(meta, payload)
	if err != nil {
		t.Fatal(err)
	}
	return entry
}

func TestReadBackAfterRestoreDoesNotOverlookUndecodableEntries(t *testing.T) {
	keys := []*pulsarpb.EncryptionKeys{{Key: proto.String("k"), Value: []byte("v")}}
	s := contestedScan(2, 1<<20)
	s.Visit(MessageID{1, 1}, originalEntry(t, 0, &pulsarpb.MessageMetadata{EncryptionKeys: keys}, []byte("ciphertext")))
	if res := s.Result(nil); res.Found[0].fingerprint != NewFingerprint("", []byte("ciphertext"), 0) || res.Inconclusive != "" {
		t.Errorf("an encrypted message: %+v", res)
	}
	s.Visit(MessageID{1, 2}, originalEntry(t, 1, &pulsarpb.MessageMetadata{}, make([]byte, 101)))
	if res := s.Result(nil); res.Inconclusive == "" {
		t.Errorf("a message above the size limit is taken as absent: %+v", res)
	}
}
