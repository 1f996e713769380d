package importer

import (
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

// A load stores each wide bucket of an export at its start. A run that ends there looks like one whose scrapes
// stopped at that moment. The signs of a load and the number of values in the last row tell which is more likely.

// maxExcessScrapes is how many scrapes' values a live point that looks moved may have in excess, as when its sender
// scraped at other moments than the source. With more, a moved bucket that is nearly empty can count twice.
const maxExcessScrapes = 3

// extendCoarseRuns compares the runs of a slice's series with the source, and extends those that end with coarse values.
func (n *nameImport) extendCoarseRuns(ctx context.Context, s *slice) error {
	// Series that need the same time share their requests.
	streamsByTime := make(map[string][]*stream)
	for _, st := range s.streams {
		if needed := timeOfLastRows(n.runs[st.hash]); len(needed) > 0 {
			key := fmt.Sprint(needed)
			streamsByTime[key] = append(streamsByTime[key], st)
		}
	}

	for _, streams := range streamsByTime {
		needed := timeOfLastRows(n.runs[streams[0].hash])
		for group := range slices.Chunk(streams, targetsPerSelector) {
			histograms, err := n.readTotals(ctx, group, needed)
			if err != nil {
				return err
			}

			// A moved bucket may have as many values as the hole before it, so the earlier runs come first.
			for _, st := range group {
				runs := n.runs[st.hash]
				markSigns(runs, n.base)
				for _, r := range runs {
					if r.mayEndCoarse() {
						r.extendTo(r.findEnd(histograms[st.hash], runs, n.base), runs)
					}
				}
			}
		}
	}
	return nil
}

func (r *storedRun) mayEndCoarse() bool { return r.CoarseTo > r.To && len(r.LastRows) > 0 }

// isAlone reports whether the run has only one base bucket, as a moved bucket often does.
func (r *storedRun) isAlone(base window.Width) bool { return r.To-r.From <= int64(base) }

// loadSign tells how clearly the stored times show that a run ends with a moved bucket.
type loadSign int

const (
	noSign     loadSign = iota
	weakSign            // a record of the name, or a run that is alone in the bucket after another
	strongSign          // a run that is alone follows in the next bucket, or two neighbours are both alone
)

// markSigns sets the sign of each run. Live data forms a pair only if it stops at a wide bucket twice in a row.
func markSigns(runs []*storedRun, base window.Width) {
	mayEndWide := func(r *storedRun) bool { return r.CoarseTo > r.To+edgeSeconds }
	for i, b := range runs {
		if b.CoarseIsRecorded {
			b.sign = weakSign
		}
		if i == 0 || runs[i-1].Partner != b.Partner || !mayEndWide(runs[i-1]) || !mayEndWide(b) {
			continue
		}

		switch a := runs[i-1]; {
		case a.isAlone(base) && b.isAlone(base):
			a.sign, b.sign = strongSign, strongSign
		case b.isAlone(base) && b.From <= a.CoarseTo:
			a.sign, b.sign = strongSign, weakSign
		}
	}
}

// liveFrom returns the start of the run's last row, or of the hole whose values a live point in that row may have.
func (r *storedRun) liveFrom(runs []*storedRun) int64 {
	from := r.LastRows[0].From
	for _, x := range runs {
		if x.Partner == r.Partner && x.PreviousTo != 0 && from-edgeSeconds <= x.From {
			return min(from, x.PreviousTo)
		}
	}
	return from
}

// timeOfLastRows returns the time of the scrapes that findEnd needs for some runs.
func timeOfLastRows(runs []*storedRun) (needed spanset.Set) {
	for _, r := range runs {
		if !r.mayEndCoarse() {
			continue
		}
		from, liveFrom := r.LastRows[0].From, r.liveFrom(runs)
		needed = spanset.Add(needed, window.Span{From: from - leadInSeconds, To: max(r.CoarseTo, r.LastRows[len(r.LastRows)-1].To)})
		needed = spanset.Add(needed, window.Span{From: liveFrom - leadInSeconds, To: liveFrom})
	}
	return needed
}

// readTotals returns the scrapes of each histogram that feeds the series of some streams, without their buckets.
func (n *nameImport) readTotals(ctx context.Context, streams []*stream, spans spanset.Set) (map[uint64][][]point, error) {
	s := newSlice(n.histogram, window.Span{}, n.options)

	// Streams that have ended may have fed the same series, such as earlier instances on its node.
	dropped := slices.Concat(n.options.MergeRules.LabelsOf(s.name), n.options.ReplicaLabels, []string{nameLabel, remotewrite.DefaultNodeLabel})
	identifiesSeries := func(label string) bool {
		return label == n.options.NodeLabel || !slices.Contains(dropped, label)
	}
	selector := append(selectAll(streams, s.matchSeriesNames(), identifiesSeries), matchAny(edgeLabel, "", "+Inf"))

	for _, span := range spans {
		err := readInParts(ctx, n.Source, []source.Selector{selector}, span, func(series source.Series) (err error) {
			st := s.streamOf(series.Labels)
			if st != nil && slices.ContainsFunc(streams, func(x *stream) bool { return x.hash == st.hash }) {
				_, err = s.add(st, series)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}

	histograms := make(map[uint64][][]point)
	d := decoder{skip: func(outcome.Reason, int64) {}}
	for _, st := range streams {
		own := slices.DeleteFunc(slices.Clone(s.byNode[st.Node]), func(x *stream) bool { return x.hash != st.hash })
		if len(own) == 0 {
			continue
		}
		tracks, err := d.decodeNode(own)
		if err != nil {
			return nil, err
		}
		histograms[st.hash] = joinReplicas(tracks)
	}
	return histograms, nil
}

// mayEndLive reports whether a sender could have given the last row its values, at whatever moments it scraped.
func (r *storedRun) mayEndLive(histograms [][]point, liveFrom int64) bool {
	var gains, totals float64
	for _, points := range histograms {
		t := track{points: points}
		first := t.indexAfter((liveFrom - edgeSeconds) * 1000)
		if r.PreviousTo == 0 && r.From == r.LastRows[0].From { // the series' first point has no values, or its total
			first = max(t.indexAfter(r.From*1000), 1)
		}

		// The sender may have seen more than the source of a process that has ended.
		next := t.indexAfter(r.LastRows[len(r.LastRows)-1].To * 1000)
		if next == len(points) {
			return true
		}
		for i := first; i <= next; i++ {
			gain, isRestart := gainAt(points, i)
			if isRestart || gain < 0 {
				return true
			}
			gains += gain
		}
		totals += points[next].total
	}

	// A first point may also have been counted in full.
	values := float64(r.LastValues)
	return values <= gains || totals-gains <= values && values <= totals
}

// laterScrape joins the scrapes of a series' histograms that are the same number of scrapes after a run.
type laterScrape struct {
	gain float64
	end  int64 // of the last one's base bucket
}

// findEnd returns the end of the time whose values the run's last row has. That is r.To if the run passes for live.
func (r *storedRun) findEnd(histograms [][]point, runs []*storedRun, base window.Width) int64 {
	// Without a sign, a row that a sender could have filled is live. So is a long partner, which may sum several series.
	isAlone := r.isAlone(base)
	mayBeLive := r.mayEndLive(histograms, r.liveFrom(runs))
	if r.sign == noSign && (mayBeLive || r.Partner != 0 && !isAlone) {
		return r.To
	}

	rows := lists.Map(r.LastRows, api.ImportSpanFromProto)
	gainInRows := func(points []point, from int) (sum float64) {
		for i := from; i < len(points); i++ {
			if spanset.Contains(rows, secondOf(points[i].atMs)) {
				gain, _ := gainAt(points, i)
				sum += gain
			}
		}
		return sum
	}
	isMissed := func(p point) bool {
		return !slices.ContainsFunc(runs, func(x *storedRun) bool { return x.Partner == r.Partner && x.taken.Contains(secondOf(p.atMs)) })
	}

	// Subtract the scrapes in the row's time. Live data also has those that remote write missed, or a first total in full.
	excess, liveExcess := float64(r.LastValues), float64(r.LastValues)
	later := make([]laterScrape, 1)
	coversRows := false
	for _, points := range histograms {
		excess -= gainInRows(points, 1)
		liveExcess -= gainInRows(slices.DeleteFunc(slices.Clone(points), isMissed), 0)

		t := track{points: points}
		next := t.indexAfter(r.To * 1000)
		coversRows = coversRows || next > 0 && secondOf(points[0].atMs) <= rows[0].From+edgeSeconds
		for i := next; i < len(points); i++ {
			if i-next == len(later) {
				later = append(later, laterScrape{})
			}
			s := &later[i-next]
			at := secondOf(points[i].atMs)
			s.end = max(s.end, base.Floor(at)+int64(base))
			if i > 0 && !spanset.Contains(rows, at) {
				gain, _ := gainAt(points, i)
				s.gain += gain
			}
		}
	}

	// Only a strong sign outweighs a row that is within one scrape of live data, or is older than the source.
	// But a moved bucket that is alone may match by chance if it has few values, and may precede the first scrape.
	matchesLive := math.Abs(liveExcess) <= later[0].gain && (!isAlone || r.LastValues > maxSmallTotal)
	predatesSource := !coversRows && !isAlone
	if r.sign != strongSign && (matchesLive || predatesSource) {
		return r.To
	}

	// A moved bucket's values may be from any part of it. So if the bucket is clear, only a few scrapes may explain the excess.
	if isAlone || r.sign == strongSign || r.sign == weakSign && !mayBeLive {
		later = later[:min(len(later), maxExcessScrapes)]
	}

	// Take the scrapes that add up to the excess, except the last one, because no import stores the first after a run.
	end := r.To
	for _, s := range later {
		excess -= s.gain
		if excess <= 0 {
			return end
		}
		end = min(max(end, s.end), r.CoarseTo)
	}

	// Some excess remains, so take the whole bucket. But a long run without a sign has processes that the source lacks.
	if r.sign == noSign && !isAlone {
		return r.To
	}
	return r.CoarseTo
}

// extendTo moves the end of the run, and of the first rows that count its last values.
func (r *storedRun) extendTo(end int64, runs []*storedRun) {
	for _, x := range runs {
		rows := lists.Map(x.FirstRows, api.ImportSpanFromProto)
		if x.Partner == r.Partner && spanset.Contains(rows, r.To-1) {
			x.FirstRows = lists.Map(spanset.Add(rows, window.Span{From: r.To, To: end}), api.ImportSpanToProto)
		}
	}
	r.To, r.taken.To = end, end
	r.CoarseTo = 0
}
