package dedup

import (
	"encoding/hex"
	"math"
	"testing"
)

func FuzzProducers(f *testing.F) {
	table := NewTable()
	for seq := range uint64(12) {
		table.Record(Batch{Producer: ProducerID{1}, Seq: seq*seq + 1, Hash: seq, Rejected: 1}, 1000, 0)
	}
	f.Add(table.Append(nil, 1000))
	f.Fuzz(func(t *testing.T, b []byte) {
		table, err := Parse(b)
		if err != nil {
			return
		}
		for _, p := range table.producers {
			if p.isExpired(math.MinInt64 / 2) {
				return // the time is too far in the past for any clock
			}
		}
		if again := table.Append(nil, math.MinInt64/2); string(again) != string(b) {
			t.Errorf("%x is accepted and encodes to %x", b, again)
		}
	})
}

// These bytes exist in released files.
func TestTable_LayoutIsPinned(t *testing.T) {
	table := NewTable()
	for i, seq := range []uint64{1, 2, 4} {
		table.Record(Batch{Producer: ProducerID{15: 9}, Seq: seq, Hash: uint64(i) + 1, Rejected: 300}, 1000, 0)
	}
	const want = "01" + "00000000000000000000000000000009" + "02" + "d00f" + "01" +
		"0100000000000000ac02" + "0200000000000000ac02" + "01" + "0300000000000000ac02"
	if got := hex.EncodeToString(table.Append(nil, 1000)); got != want {
		t.Errorf("Append = %s, want %s", got, want)
	}
}

func TestTable_ClassifiesBatches(t *testing.T) {
	table := NewTable()
	for _, seq := range []uint64{12, 2, 1, 3, 4, 5, 6, 7, 8, 9} {
		table.Record(Batch{Seq: seq, Hash: seq, Rejected: 7}, 0, 0)
	}
	f := func(b Batch, clockMs int64, want Status) {
		t.Helper()
		if got, rejected := table.Classify(b, clockMs, 100); got != want || (rejected == 7) != (want == Duplicate) {
			t.Errorf("Classify(%+v, %d) = %d with %d rejected, want %d", b, clockMs, got, rejected, want)
		}
	}
	ttl := producerTTL.Milliseconds()
	f(Batch{Seq: 1, Hash: 1}, 0, TooOldToDeduplicate)
	f(Batch{Seq: 2, Hash: 2}, 0, Duplicate)
	f(Batch{Seq: 2}, 0, Conflict)
	f(Batch{Seq: 11}, 0, Applied)
	f(Batch{Seq: 9 + WindowSize}, 0, Applied)
	f(Batch{Seq: 10 + WindowSize}, 0, SeqWindow)
	f(Batch{Seq: 12, Hash: 12}, ttl-1, Duplicate)
	f(Batch{Seq: 12, Hash: 12, SeenMs: 99}, ttl, TooOldToDeduplicate)
	f(Batch{Seq: 12, Hash: 12, SeenMs: 100}, ttl, Applied)

	earlier := table.Clone()
	table.Record(Batch{Seq: 11}, 0, 0)
	if _, n := table.FindMissing(earlier, 0); n != 1 {
		t.Errorf("FindMissing = %d batches, want the one recorded after Clone", n)
	}
}
