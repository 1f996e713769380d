package codec

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A committed entry that cannot be decoded stops every member, so the encoder must reject it.
func TestMarkedPayload_RejectsWhatCannotBeDecoded(t *testing.T) {
	f := func(desc string, wantValid bool, list ...storage.Marked) {
		t.Helper()
		if _, err := MarkedPayload(list); (err == nil) != wantValid {
			t.Errorf("MarkedPayload with %s = %v, want success: %v", desc, err, wantValid)
		}
	}
	marks := []storage.Mark{{Key: storage.MarkKey{1}, Value: []byte("v")}}
	withReport := func(metric, node string) storage.Marked {
		return storage.Marked{Marks: marks, Reports: []storage.SeriesReport{{Metric: metric, Node: node}}}
	}
	withDeltas := func(n, sketchBytes int) storage.Marked {
		delta := storage.Delta{Metric: "m", Node: "n", Count: 1, Sketch: make([]byte, sketchBytes)}
		return storage.Marked{Marks: marks, Deltas: slices.Repeat([]storage.Delta{delta}, n)}
	}

	longest := strings.Repeat("a", maxNameLen)
	f("the longest names in a report", true, withReport(longest, longest))
	f("a longer metric", false, withReport(longest+"a", "n"))
	f("a longer node", false, withReport("m", longest+"a"))
	f("no metric", false, withReport("", "n"))
	f("no node", false, withReport("m", ""))

	f("the most updates", true, slices.Repeat([]storage.Marked{{Marks: marks}}, MaxBatches)...)
	f("more updates", false, slices.Repeat([]storage.Marked{{Marks: marks}}, MaxBatches+1)...)
	f("the most deltas", true, withDeltas(maxDeltas, 1))
	f("more deltas", false, withDeltas(maxDeltas+1, 1))
	f("half the size of an entry", true, withDeltas(512, MaxEntryBytes/1024))
	f("the size of an entry", false, withDeltas(1024, MaxEntryBytes/1024))
}

func TestReadDeletion_ChecksTheSpan(t *testing.T) {
	f := func(from int64, length uint64, wantValid bool) {
		t.Helper()
		var r entryReader
		r.Rest = binary.AppendVarint([]byte("\x01m"), from)
		r.Rest = binary.AppendUvarint(r.Rest, length)
		r.Rest = append(r.Rest, 0) // no patterns

		r.readDeletion()
		if (r.Err == nil) != wantValid {
			t.Errorf("readDeletion of %d seconds from %d: %v, want success: %v", length, from, r.Err, wantValid)
		}
	}

	f(window.MinTime, uint64(window.MaxTime-window.MinTime), true)
	f(window.MinTime-1, 10, false)
	f(window.MaxTime, 1, false)
}

// The family 0 means that the update has no condition, so its size would not be compared.
func TestReadOptionalStreamFields_RejectsTheFamilyZero(t *testing.T) {
	for family, wantValid := range map[byte]bool{0: false, 1: true} {
		var r entryReader
		r.Rest = slices.Concat([]byte{flagHasFamily}, bytes.Repeat([]byte{family}, 8), []byte{1})

		r.readOptionalStreamFields(new(storage.Marked))
		if (r.Err == nil) != wantValid {
			t.Errorf("readOptionalStreamFields with the family byte %d: %v, want success: %v", family, r.Err, wantValid)
		}
	}
}
