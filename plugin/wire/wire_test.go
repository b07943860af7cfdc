package wire

import (
	"bytes"
	"errors"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"penstock/plugin/pluginv1"
)

func encodedBatches(t testing.TB) (sink, source []byte) {
	full := &pluginv1.Event{
		Id:              "1",
		Source:          "/s",
		Type:            "é",
		Subject:         "u",
		Time:            "t",
		DataContentType: "c",
		DataSchema:      "d",
		Extensions:      []*pluginv1.Extension{{Name: "n", Value: "1", Kind: 1}},
		Data:            []byte("data"),
		DataKind:        2,
	}
	short := &pluginv1.Event{Id: "2", Source: "/s"}
	encode := func(m proto.Message) []byte {
		data, err := Codec{}.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		defer data.Free()
		return Join(data)
	}
	sink = encode(&pluginv1.SinkBatch{
		CompactionId: "c",
		Ordered:      true,
		Deliveries:   []*pluginv1.Delivery{{Seq: 300, Event: full}, {Event: short}, {}},
	})
	return sink, encode(&pluginv1.SourceBatch{
		Checkpoint: []byte("c"),
		Offsets:    []*pluginv1.Offset{{Position: 1}},
		Records:    []*pluginv1.Record{{Event: full, Poison: "p"}, {Event: short}, {}},
	})
}

// encodedResults is a DeliverResponse with the statuses 1, 1, 3, 1 and 1.
const encodedResults = "\x0a\x02\x08\x01\x0a\x02\x08\x01\x0a\x02\x08\x03\x0a\x02\x08\x01\x0a\x02\x08\x01"

func agreesWithTheLibrary(t *testing.T, b []byte) {
	for _, got := range []proto.Message{new(pluginv1.SinkBatch), new(pluginv1.SourceBatch), new(pluginv1.DeliverResponse)} {
		want := proto.Clone(got)
		wantErr, err := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(b, want), Decode(b, got)
		if (err == nil) != (wantErr == nil) || (err == nil && !proto.Equal(got, want)) {
			t.Fatalf("%x: got %v (%v), want %v (%v)", b, got, err, want, wantErr)
		}
	}
}

func FuzzDecode(f *testing.F) {
	sink, source := encodedBatches(f)
	f.Add(sink)
	f.Add(source)
	f.Add([]byte(encodedResults))
	f.Fuzz(agreesWithTheLibrary)
}

func TestDecodeAgreesWithTheLibraryAfterAnyCutOrFlippedBit(t *testing.T) {
	sink, source := encodedBatches(t)
	for _, b := range [][]byte{sink, source, []byte(encodedResults)} {
		for i := range b {
			agreesWithTheLibrary(t, b[:i])
			for bit := range 8 {
				changed := bytes.Clone(b)
				changed[i] ^= 1 << bit
				agreesWithTheLibrary(t, changed)
			}
		}
	}
}

func TestDataIsSharedButCannotGrowIntoItsNeighbour(t *testing.T) {
	b, _ := encodedBatches(t)
	var batch pluginv1.SinkBatch
	if err := Decode(b, &batch); err != nil {
		t.Fatal(err)
	}
	if data := batch.Deliveries[0].Event.Data; &data[0] != &b[bytes.Index(b, data)] || cap(data) != len(data) {
		t.Errorf("the data is a copy, or has the capacity %d", cap(data))
	}
}

func TestLoanShowsNothingOfAnEarlierBatch(t *testing.T) {
	b, _ := encodedBatches(t)
	const emptyEvent = "\x12\x02\x12\x00"
	for _, b := range [][]byte{bytes.Repeat(b, 50), bytes.Repeat([]byte(emptyEvent), 200), b, nil} {
		loan, want := Loan{Batch: new(pluginv1.SinkBatch)}, new(pluginv1.SinkBatch)
		frames := mem.BufferSlice{mem.SliceBuffer(b[:len(b)/2]), mem.SliceBuffer(b[len(b)/2:])}
		if err := errors.Join(Codec{}.Unmarshal(frames, &loan), proto.Unmarshal(b, want)); err != nil || !proto.Equal(loan.Batch, want) {
			t.Fatalf("got %v (%v), want %v", loan.Batch, err, want)
		}
		loan.Return()
	}
}

func TestPoolLendsTheRequestedLength(t *testing.T) {
	Buffers.Put(new(make([]byte, 1000))) // too small for its tier
	for _, length := range []int{0, 1, 1024, 1000, 1024, 1025, 16<<20 + 1} {
		b := Buffers.Get(length)
		if len(*b) != length {
			t.Errorf("got %d bytes, want %d", len(*b), length)
		}
		Buffers.Put(b)
	}
}
