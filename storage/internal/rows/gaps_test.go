package rows

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

var sampleGap = Gap{Metric: 1, Node: 2, Span: window.Span{From: 100, To: 400}, Serial: 3, Sketch: []byte{0xaa}}

func TestGap_IsPinned(t *testing.T) {
	const want = "00000001" + "8000000000000190" + "0000000000000003" + " 02ac02aa"
	if got := fmt.Sprintf("%x %x", sampleGap.Key(), sampleGap.Append(nil)); got != want {
		t.Errorf("row = %s, want %s", got, want)
	}
}

func FuzzParseGap(f *testing.F) {
	f.Add(sampleGap.Key(), sampleGap.Append(nil))
	f.Fuzz(func(t *testing.T, key, payload []byte) {
		if g, err := ParseGap(key, payload); err == nil && (!bytes.Equal(g.Key(), key) || !bytes.Equal(g.Append(nil), payload)) {
			t.Errorf("ParseGap(%x, %x) = %+v, which has another encoding", key, payload, g)
		}
	})
}
