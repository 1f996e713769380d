package importer

import (
	"context"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// A load stores each wide bucket of an export at its start. A run that ends there looks like one whose scrapes
// stopped at that moment, and only the number of values in its last row tells the two apart.

// extendCoarseRuns compares the runs of a node's streams with the source, and extends those that end with coarse values.
func (n *nameImport) extendCoarseRuns(ctx context.Context, streams []*stream) error {
	var needed spanset.Set
	for _, st := range streams {
		for _, r := range n.runs[st.hash] {
			if !r.mayEndCoarse() {
				continue
			}
			rows := window.Span{From: r.LastRows[0].From, To: r.LastRows[len(r.LastRows)-1].To}
			needed = spanset.Add(needed, window.Span{From: rows.From - leadInSeconds, To: rows.To + edgeSeconds})

			// The first point after a hole has the values since the last point before it.
			for _, other := range n.runs[st.hash] {
				if other.From == rows.From && other.PreviousTo != 0 {
					needed = spanset.Add(needed, window.Span{From: other.PreviousTo - leadInSeconds, To: other.PreviousTo})
				}
			}
		}
	}
	if len(needed) == 0 {
		return nil
	}

	s := newSlice(n.histogram, window.Span{}, n.options)
	if err := s.readNode(ctx, n.Source, streams, slices.Values(needed)); err != nil {
		return err
	}
	d := decoder{skip: func(outcome.Reason, int64) {}}
	tracks, err := d.decodeNode(s.byNode[streams[0].Node])
	if err != nil {
		return err
	}

	// A moved bucket may have as many values as the hole before it. So each run must be extended before the next is
	// compared, even if it lies outside the import's window.
	bySeries := groupBySeries(tracks)
	for _, st := range streams {
		runs := n.runs[st.hash]
		hasReplicas := slices.ContainsFunc(n.options.ReplicaLabels, st.labels.Has)
		for _, r := range runs {
			if r.mayEndCoarse() && !r.isLastRowScraped(joinReplicas(bySeries[st.hash]), runs, hasReplicas) {
				r.extendToCoarseEnd(runs)
			}
			r.CoarseTo = 0
		}
	}
	return nil
}

func (r *storedRun) mayEndCoarse() bool { return r.CoarseTo > r.To && len(r.LastRows) > 0 }

// isLastRowScraped reports whether the stored scrapes account for the values of the run's last row.
func (r *storedRun) isLastRowScraped(histograms [][]point, runs []*storedRun, hasReplicas bool) bool {
	rows := spanset.Set(lists.Map(r.LastRows, api.ImportSpanFromProto))
	isMissed := func(p point) bool {
		return !slices.ContainsFunc(runs, func(x *storedRun) bool { return x.Partner == r.Partner && x.taken.Contains(secondOf(p.atMs)) })
	}

	var ownGain, liveGain, margin float64
	for _, points := range histograms {
		t := track{points: points}
		first, next := t.indexAfter(rows[0].From*1000), t.indexAfter(r.To*1000)
		for i := 1; i < len(points); i++ {
			gain, _ := gainAt(points, i)
			switch at := secondOf(points[i].atMs); {
			case spanset.Contains(rows, at):
				ownGain += gain
			case i == next && at < r.To+edgeSeconds: // no import stores the first scrape after a run
				margin += gain
			case i == first-1 && hasReplicas: // another replica scrapes at other moments
				margin += gain
			}
		}

		// Remote write has also stored the values of the scrapes that it missed, or a first total in full.
		received := slices.DeleteFunc(slices.Clone(points), isMissed)
		for i, p := range received {
			if gain, _ := gainAt(received, i); spanset.Contains(rows, secondOf(p.atMs)) {
				liveGain += gain
			}
		}
	}
	return float64(r.LastValues) <= ownGain+margin || math.Abs(float64(r.LastValues)-liveGain) <= margin
}

// extendToCoarseEnd gives the whole of the run's last bucket to the run, and to the first rows that count its values.
func (r *storedRun) extendToCoarseEnd(runs []*storedRun) {
	for _, x := range runs {
		rows := lists.Map(x.FirstRows, api.ImportSpanFromProto)
		if x.Partner == r.Partner && spanset.Contains(rows, r.To-1) {
			x.FirstRows = lists.Map(spanset.Add(rows, window.Span{From: r.To, To: r.CoarseTo}), api.ImportSpanToProto)
		}
	}
	r.To, r.taken.To = r.CoarseTo, r.CoarseTo
}
