package layout

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestRecord_EdgesByNodeAndTime(t *testing.T) {
	var r Record
	f := func(node string, from, to int64, want ...float64) {
		t.Helper()
		if got := Decode(r.Encode()).Edges(node, window.Span{From: from, To: to}); !slices.Equal(got, want) {
			t.Errorf("Edges(%q, %d to %d) = %v, want %v", node, from, to, got, want)
		}
	}
	r.Add("a", 6000, []float64{1, 2})
	r.Add("a", 7200, []float64{1, 2})
	r.Add("b", 7200, []float64{2, 3})
	r.Add("b", 9000, []float64{2, 3})
	f(window.AllNodes, 0, 10, 1, 2)
	f(window.AllNodes, 7200, 7300, 1, 2, 3)
	f("a", 7200, 7300, 1, 2)
	f("b", 7200, 7300, 2, 3)
	f("other", 7200, 7300, 1, 2, 3)
	f(window.AllNodes, 9600, 9610, 2, 3)
	f(window.AllNodes, 9900, 9910)
	for i := range maxNodes {
		r.Add(fmt.Sprint(i), 7200, []float64{1, 2})
	}
	f("a", 7200, 7300, 1, 2)
	f("b", 7200, 7300, 1, 2, 3)
	f(window.AllNodes, 7200, 7300, 1, 2, 3)
}

func TestRecord_FitsIntoAMark(t *testing.T) {
	var r Record
	for n := range 2 * maxLayouts {
		edges := make([]float64, MaxEdges)
		for i := range edges {
			edges[i] = float64(n + i)
		}
		for i := range maxNodes {
			r.Add(fmt.Sprint(i), int64(n)*int64(Period), edges)
		}
	}
	if b := r.Encode(); len(b) > 64<<10 || Decode(b)[0].edges[0] != 2*maxLayouts-1 {
		t.Errorf("the record has %d bytes, want at most 64 KiB with the newest layout", len(b))
	}
}

func TestRecord_Encoding(t *testing.T) {
	var r Record
	r.Add("a", 601, []float64{1})
	if got, want := hex.EncodeToString(r.Encode()), "b009e012013ff000000000000001c3fcdec50e"; got != want {
		t.Errorf("Encode = %s, want %s", got, want)
	}
	if got, want := fmt.Sprintf("%x", Key("a")), "ca978112ca1bbdcaff6c61796f7574ff"; got != want {
		t.Errorf("Key = %s, want %s", got, want)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(Record{{edges: []float64{1, 2}, nodes: []uint64{7}}}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if r := Decode(b); !reflect.DeepEqual(Decode(r.Encode()), r) {
			t.Errorf("Decode(%x) = %v, which changes when it is encoded", b, r)
		}
	})
}

func TestRecord_UniformAgreesWithEdges(t *testing.T) {
	var r Record
	if edges, until, ok := r.Uniform(); edges != nil || until != window.MinTime || !ok {
		t.Errorf("Uniform of an empty record = %v, %d, %v, want no edges at any time", edges, until, ok)
	}

	r.Add("a", 6000, []float64{1, 2})
	r.Add("b", 9000, []float64{1, 2})
	edges, until, ok := r.Uniform()
	if !ok {
		t.Fatal("Uniform of one layout = false, want true")
	}

	for _, node := range []string{"a", "unknown", window.AllNodes} {
		for from, want := range map[int64][]float64{0: edges, until - 1: edges, until: nil} {
			if got := r.Edges(node, window.Span{From: from, To: from + 1}); !slices.Equal(got, want) {
				t.Errorf("Edges(%q) at %d = %v, want %v", node, from, got, want)
			}
		}
	}

	r.Add("a", 9000, []float64{1, 3})
	if _, _, ok := r.Uniform(); ok {
		t.Error("Uniform of two layouts = true, want false")
	}
}
