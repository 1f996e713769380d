package federation

import (
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func run(width window.Width, from, to int64) window.Run {
	return window.Run{Width: width, Span: window.Span{From: from, To: to}}
}

func TestGrid_Union(t *testing.T) {
	a := Grid{NodeCutoffs: []int64{600, 0}, FleetCutoffs: []int64{60, 0}, Wide: []window.Run{run(600, 0, 600), run(60, 0, 60)}}
	b := Grid{NodeCutoffs: []int64{120, 60}, FleetCutoffs: []int64{120, 0}, Wide: []window.Run{run(60, 60, 120), run(60, 180, 240)}}
	want := Grid{
		NodeCutoffs: []int64{600, 60}, FleetCutoffs: []int64{120, 0}, Wide: []window.Run{run(60, 0, 120), run(60, 180, 240), run(600, 0, 600)},
	}
	for _, got := range []Grid{a.Union(b), b.Union(a), want.Union(a), Grid{}.Union(want)} {
		if !reflect.DeepEqual(got, want) {
			t.Errorf("union = %v, want %v", got, want)
		}
	}
}

func TestGrid_AgreesWith(t *testing.T) {
	f := func(a, b Grid, want bool) {
		t.Helper()
		within := window.Span{From: 600, To: 1200}
		if a.AgreesWith(b, within) != want || b.AgreesWith(a, within) != want {
			t.Errorf("%v and %v agree: %v, want %v", a, b, !want, want)
		}
	}
	wide := func(runs ...window.Run) Grid { return Grid{Wide: runs} }
	f(Grid{NodeCutoffs: []int64{0}}, Grid{NodeCutoffs: []int64{600}}, true)
	f(Grid{NodeCutoffs: []int64{0}}, Grid{NodeCutoffs: []int64{660}}, false)
	f(Grid{FleetCutoffs: []int64{660}}, Grid{FleetCutoffs: []int64{720}}, false)
	f(wide(), wide(run(60, 540, 600), run(60, 1200, 1260)), true)
	f(wide(), wide(run(60, 1140, 1200)), false)
	f(wide(run(60, 600, 720)), wide(run(60, 660, 720), run(60, 0, 660)), true)
	f(wide(run(60, 600, 1200)), wide(run(600, 600, 1200)), false)
}

func TestGrid_Check(t *testing.T) {
	f := func(cutoffs []int64, wide window.Run, isValid bool) {
		t.Helper()
		g := Grid{NodeCutoffs: cutoffs, FleetCutoffs: cutoffs, Wide: []window.Run{wide}}
		if err := g.Check(window.Tiers{{Width: 10}, {Width: 60}}); (err == nil) != isValid {
			t.Errorf("Check(%v) = %v, want valid: %v", g, err, isValid)
		}
	}
	f([]int64{120, window.MinTime}, run(60, 0, 60), true)
	f([]int64{120}, run(60, 0, 60), false)
	f([]int64{130, 0}, run(60, 0, 60), false)
	f([]int64{60, 120}, run(60, 0, 60), false)
	f([]int64{120, 0}, run(60, 0, 70), false)
	f([]int64{120, 0}, run(0, 0, 60), false)
}
