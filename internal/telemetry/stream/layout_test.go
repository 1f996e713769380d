package stream

import (
	"bytes"
	"encoding/hex"
	"math/rand/v2"
	"testing"
)

const pinnedLayout = "9d" + "4024000000000000" + "03" + "3ff0000000000000" + "4000000000000000" + "4010000000000000" + "00000300"

func TestLayout_IsPinned(t *testing.T) {
	h, err := newHistogramWithLayout(new(inBuckets(0, 1, 0, 2, 3, 4, 0).withSum(10)))
	if got := hex.EncodeToString(h.appendWithLayout(nil)); err != nil || got != pinnedLayout {
		t.Errorf("appendWithLayout = %s, %v, want %s", got, err, pinnedLayout)
	}
}

// One stream keeps its layouts, and a second loses them after each point.
func TestLayout_ChangesNoResult(t *testing.T) {
	r, id := rand.New(rand.NewPCG(1, 2)), Identity{Sender: &Sender{ID: 1}}
	for run := range 90 {
		with, without := newFakeStore(t), newFakeStore(t)
		var counts [8]float64
		for step := range 20 {
			added := r.IntN(2)
			counts[r.IntN(len(counts))] += float64(added)
			numbers := []float64{counts[0]}
			for i, n := range counts[1:] {
				if i > 0 && r.IntN(10) == 0 { // the point lacks this edge
					numbers[len(numbers)-1] += n
				} else {
					numbers = append(numbers, float64(i-2), n)
				}
			}
			p := inBuckets(numbers...).cumulativeAt(float64(100 * step))
			if run%3 == 0 {
				p.Explicit.Min, p.Explicit.Max = new(-9.0), new(9.0)
			} else {
				p.Replica = 1
				if run%3 == 1 {
					p.Start = 0
				}
			}
			got, want := with.apply(id, p), without.apply(id, p)
			strip := func(checkpoint []byte) []byte {
				h, evidence, body := splitCheckpoint(checkpoint)
				return h.encodeWithBody(evidence, withoutLayout(body))
			}
			a, b := with.values[id.Key], strip(without.values[id.Key])
			without.values[id.Key] = b
			if got.Verdict != want.Verdict || !bytes.Equal(strip(a), b) {
				t.Fatalf("run %d, point %d: %v and %x, want %v and %x", run, step, got.Verdict, strip(a), want.Verdict, b)
			}
			if added > 0 && len(EncodedLayout(a)) != 8*len(p.Explicit.Edges) || EncodedLayout(b) != nil {
				t.Fatalf("EncodedLayout(%x) = %x, want the edges %v", a, EncodedLayout(a), p.Explicit.Edges)
			}
			if next, verdict, err := Salvage(nil, nil, a); err != nil || verdict != Counted || EncodedLayout(next) != nil {
				t.Fatalf("Salvage(%x) = %x, %v, %v, want a checkpoint without a layout", a, next, verdict, err)
			}
		}
	}
}

// The encoding allows a layout only in the first process of a checkpoint.
func TestLayout_IsStoredOncePerCheckpoint(t *testing.T) {
	m := testStream{t, fromHex(t, twoProcessesOfFormat1)}
	p := inBuckets(0, 1, 53, 2, 0).cumulativeAt(30)
	p.Start = at(10)
	m.send(p, Counted, 3)
	m.send(p, Repeated, 0)
}

func FuzzLayout(f *testing.F) {
	seed, err := hex.DecodeString(pinnedLayout)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(append([]byte{cumulativeVersion, 1, 1, 0}, seed...))
	f.Fuzz(func(t *testing.T, b []byte) {
		edges := EncodedLayout(b)
		processes, _ := decodeProcessStates(b)
		if len(processes) == 0 {
			return
		}
		if again := encodeProcessStates(processes); !bytes.Equal(again, b) || len(edges) != 8*len(processes[0].lastHistogram.layout) {
			t.Errorf("checkpoint %x is also %x, with the layout %x", b, again, edges)
		}
		if err := Check(withoutLayout(b)); err != nil {
			t.Errorf("Check(withoutLayout(%x)) = %v", b, err)
		}
	})
}
