package rows

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"testing"
)

const pinnedLiveness = "0000000000000005" + "1402" + "c801" + "c002" + "a006" + "52" + "0101" + "13" + "05"

func TestLiveness_IsPinned(t *testing.T) {
	row := LivenessRow{Present: 0b101}
	row.Series[0] = SeriesLiveness{WrittenMinute: 10, Spans: []LiveSpan{{100, 140, SignalValue, false}, {940, 950, SignalEnd, false}}}
	row.Series[2] = SeriesLiveness{WrittenMinute: 9, Spans: []LiveSpan{{90, 90, SignalReport, true}}}
	b := row.Append(nil)
	if got := hex.EncodeToString(b); got != pinnedLiveness {
		t.Errorf("Append = %s, want %s", got, pinnedLiveness)
	}
	var parsed LivenessRow
	if err := parsed.Parse(b); err != nil || !reflect.DeepEqual(parsed, row) {
		t.Errorf("Parse = %v, %v, want %v", parsed, err, row)
	}
	if got, want := hex.EncodeToString(LivenessKey{Group: 1, Metric: 2}.Append(nil)), "0000000100000002"; got != want {
		t.Errorf("key = %s, want %s", got, want)
	}
}

// Parse accepts only encodings that Append can produce.
func FuzzLivenessRow(f *testing.F) {
	seed, _ := hex.DecodeString(pinnedLiveness)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		var row LivenessRow
		if row.Parse(b) != nil {
			return
		}
		if again := row.Append(nil); !bytes.Equal(again, b) {
			t.Errorf("Append(Parse(%x)) = %x", b, again)
		}
	})
}
