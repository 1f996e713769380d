package archive

import (
	"math/rand/v2"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// The selection may include a node that began after the span, or that ended up to a tick before it.
func TestSelectNodes_FindsEveryNodeWithData(t *testing.T) {
	r, f := rand.New(rand.NewPCG(testenv.Seed(t), 1)), newFile(t)
	randomSpan := func() window.Span {
		from := r.Int64N(2000) - 1000
		return span(from, from+1+r.Int64N(100))
	}

	var spans [3 * rows.GroupSize]window.Span
	for range 200 {
		node, added := r.Uint32N(uint32(len(spans))), randomSpan()
		spans[node] = spanset.Enclosing(spans[node], added)

		var b NodeBounds
		b.Widen(node, added)
		f.update(func(a Archive) { must(t, a.WidenNodeBounds(node/rows.GroupSize, b)) })

		var got rows.NodeSet
		wanted := randomSpan()
		f.view(func(a Archive) { must(t, a.SelectNodes(&got, wanted.To, wanted.From)) })
		for n, s := range spans {
			isRequired := !s.Intersect(wanted).Empty()
			isAllowed := !s.Empty() && s.To+tickSeconds > wanted.From
			if has := got.Has(uint32(n)); isRequired && !has || has && !isAllowed {
				t.Fatalf("SelectNodes in %v has node %d with data in %v: %v", wanted, n, s, has)
			}
		}
	}

	f.view(func(a Archive) {
		if got, err := a.extents(ownerOfNodeGroups, window.MaxTime, window.MinTime); err != nil || len(got) != 3 {
			t.Errorf("the extents are %v, %v, want one for each group", got, err)
		}
	})
}

func TestNodeBounds_CoverAllValidTimes(t *testing.T) {
	for _, at := range []int64{window.MinTime, window.MaxTime - 1} {
		var b NodeBounds
		b.AddValues(3, span(at, at+1))

		var got rows.NodeSet
		newFile(t).update(func(a Archive) {
			must(t, a.WidenNodeBounds(0, b))
			must(t, a.SelectNodes(&got, at+1, at))
		})
		if got.Count != 1 || !got.Has(3) {
			t.Errorf("SelectNodes at %d = %v, want [3]", at, got.AppendTo(nil))
		}
	}
}

func TestResidentGroups_MatchAModel(t *testing.T) {
	r, f := rand.New(rand.NewPCG(testenv.Seed(t), 1)), newFile(t)
	archived := make(map[uint32]bool)

	for round := range uint32(200) {
		f.update(func(a Archive) {
			g, err := a.ResidentGroups()
			must(t, err)

			for group := range round + 2 {
				next := group
				for archived[next] {
					next++
				}
				if got := g.Next(group); got != next {
					t.Fatalf("Next(%d) = %d, want %d", group, got, next)
				}
			}

			group := r.Uint32N(round/2 + 1)
			archived[group] = r.IntN(4) > 0
			if archived[group] {
				g.Remove(group)
			} else {
				g.Add(group)
			}
			a.PutResidentGroups(g)
		})
	}
}
