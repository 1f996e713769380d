package importer

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	metricstream "github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// replicaReachMs is the distance within which a point of a preferred replica replaces that of another. It
// must cover half of a scrape interval. A longer one leaves gaps where the preferred replica was down.
const replicaReachMs = 60_000

// point is one scrape of a histogram, or its end.
type point struct {
	atMs    int64
	encoded []byte // a Histogram of remote write; nil for an end
	buckets int

	total     float64
	hasFallen bool // a count is lower than in the previous scrape
}

// secondOf returns the second in which the last values of a scrape were measured.
func secondOf(atMs int64) int64 { return (atMs - 1) / 1000 }

func (p point) isEnd() bool { return p.encoded == nil }

// track holds the points of a stream in time order. Each end follows a scrape.
type track struct {
	*stream
	points []point
}

// indexAfter returns the index of the first point after a time.
func (t *track) indexAfter(ms int64) int {
	i, _ := slices.BinarySearchFunc(t.points, ms+1, func(p point, ms int64) int { return cmp.Compare(p.atMs, ms) })
	return i
}

// decoder turns the chunks of streams into tracks.
type decoder struct {
	thinner thinner
	fromMs  int64                                   // start of the slice
	skip    func(reason outcome.Reason, atMs int64) // receives each scrape that is left out
	columns [][]source.Sample                       // reused
}

// decodeNode returns the tracks of the streams of one node.
//
// The rules would choose between the forms and the replicas of a histogram by its earlier points. Two slices
// could then differ in their choice, and both count the values at their cut. So the choice is made here.
func (d *decoder) decodeNode(streams []*stream) (tracks []track, _ error) {
	slices.SortStableFunc(streams, func(a, b *stream) int { return cmp.Compare(a.Replica, b.Replica) })
	replicas := make(map[metricstream.Key][]track)
	var keys []metricstream.Key

	// The choice between replicas needs all their scrapes.
	mayThin := streams[0].Replica == streams[len(streams)-1].Replica
	for _, st := range streams {
		points, err := d.decodeStream(st, mayThin)
		if err != nil {
			return nil, err
		}

		preferred := replicas[st.Stream.Key]
		hasEnded := true
		points = slices.DeleteFunc(points, func(p point) bool {
			switch {
			case p.atMs < st.wholeMs, p.isEnd() && hasEnded:
			case p.isEnd():
				hasEnded = true
				return hasScrapeNear(preferred, p.atMs)
			case st.Rejection != nil:
				d.skip(outcome.Rejection(st.Rejection.Reason, st.Rejection.Message), p.atMs)
			case hasScrapeNear(preferred, p.atMs):
				d.skip(metricstream.ReasonSuperseded, p.atMs)
			default:
				hasEnded = false
				return false
			}
			return true
		})

		if preferred == nil {
			keys = append(keys, st.Stream.Key)
		}
		replicas[st.Stream.Key] = append(preferred, track{st, points})
	}

	for _, key := range keys {
		d.ensureLeadIn(replicas[key])
		tracks = append(tracks, replicas[key]...)
	}
	return tracks, nil
}

// ensureLeadIn repeats the first point of a histogram before the slice, if all its earlier scrapes were discarded.
// The rules would otherwise take the histogram for new, and count its old total again.
func (d *decoder) ensureLeadIn(replicas []track) {
	var earliest *track
	isOld := false
	for i, t := range replicas {
		isOld = isOld || t.firstMs <= d.fromMs
		if len(t.points) > 0 && (earliest == nil || t.points[0].atMs < earliest.points[0].atMs) {
			earliest = &replicas[i]
		}
	}

	if isOld && earliest != nil && earliest.points[0].atMs > d.fromMs {
		earliest.points = slices.Insert(earliest.points, 0, earliest.points[0].withTime(d.fromMs))
	}
}

func hasScrapeNear(tracks []track, ms int64) bool {
	return slices.ContainsFunc(tracks, func(t track) bool {
		near := t.points[t.indexAfter(ms-replicaReachMs):t.indexAfter(ms+replicaReachMs)]
		return slices.ContainsFunc(near, func(p point) bool { return !p.isEnd() })
	})
}

// decodeStream returns one point for each time: a native histogram, or else a classic one, or else an end.
func (d *decoder) decodeStream(st *stream, mayThin bool) (points []point, _ error) {
	others, err := decodeChunks(nil, st.otherBuckets)
	if err != nil {
		return nil, err
	}
	for _, v := range others {
		if !v.IsStale() {
			d.skip(*st.otherReason, v.AtMs)
		}
	}

	columns, fellAt, err := d.decodeColumns(st)
	if err != nil {
		return nil, err
	}
	if mayThin && st.Rejection == nil && st.IgnoredClassic == nil {
		d.thinner.thin(st, columns)
	}

	points = make([]point, 0, len(columns[0]))
	for _, v := range columns[len(st.classic)] {
		if v.IsStale() {
			points = append(points, point{atMs: v.AtMs})
		} else {
			points = append(points, encodeNative(&v))
		}
	}
	points = d.appendClassic(points, st, columns[:len(st.classic)])
	for i := range points {
		points[i].hasFallen = fellAt[points[i].atMs]
	}

	rank := func(p point) int64 {
		if p.isEnd() {
			return 2*p.atMs + 1
		}
		return 2 * p.atMs
	}
	slices.SortStableFunc(points, func(a, b point) int { return cmp.Compare(rank(a), rank(b)) })
	return slices.CompactFunc(points, func(a, b point) bool { return a.atMs == b.atMs }), nil
}

// decodeColumns returns the samples of the classic series and then the native ones, and the times of their falls.
func (d *decoder) decodeColumns(st *stream) (columns [][]source.Sample, fellAt map[int64]bool, err error) {
	fellAt = make(map[int64]bool)
	for i, c := range append(slices.Clip(st.classic), column{part: assembly.Bucket, chunks: st.native}) {
		if i == len(d.columns) {
			d.columns = append(d.columns, nil)
		}
		if d.columns[i], err = decodeChunks(d.columns[i][:0], c.chunks); err != nil {
			return nil, nil, err
		}

		// Only the series with the bare name has native histograms, and it has no part of a classic one.
		isNative := i == len(st.classic)
		d.columns[i] = slices.DeleteFunc(d.columns[i], func(v source.Sample) bool { return v.IsHistogram() != isNative && !v.IsStale() })
		st.findIrregular(d.columns[i], c.part == assembly.Bucket, fellAt)
	}
	return d.columns[:len(st.classic)+1], fellAt, nil
}

// appendClassic joins the columns of a stream by time.
func (d *decoder) appendClassic(points []point, st *stream, columns [][]source.Sample) []point {
	rest := slices.Clone(columns)
	scrape := make([]assembly.Sample, 0, len(rest))
	for {
		atMs := int64(math.MaxInt64)
		for _, samples := range rest {
			if len(samples) > 0 {
				atMs = min(atMs, samples[0].AtMs)
			}
		}
		if atMs == math.MaxInt64 {
			return points
		}

		scrape = scrape[:0]
		for i, samples := range rest {
			if len(samples) > 0 && samples[0].AtMs == atMs {
				c := &st.classic[i]
				scrape = append(scrape, assembly.Sample{Part: c.part, Edge: c.edge, Value: samples[0].Value, Stale: samples[0].IsStale()})
				rest[i] = samples[1:]
			}
		}

		switch whole := st.AssembleWhole(scrape); {
		case whole.IsEnd:
			points = append(points, point{atMs: atMs})
		case whole.Histogram != nil && st.IgnoredClassic == nil:
			points = append(points, encodeClassic(whole.Histogram, atMs))
			if len(st.native) > 0 {
				st.addLayout(whole.Histogram.Edges, secondOf(atMs))
			}
		case whole.Histogram != nil, whole.Discarded != nil:
			d.skip(*cmp.Or(st.IgnoredClassic, whole.Discarded), atMs)
		}
	}
}

// addLayout notes the edges of a classic scrape, which a native one may replace.
func (st *stream) addLayout(edges []float64, at int64) {
	i := slices.IndexFunc(st.layouts, func(l *dmtv1.ImportLayout) bool { return slices.Equal(l.Edges, edges) })
	if i < 0 {
		i = len(st.layouts)
		st.layouts = append(st.layouts, &dmtv1.ImportLayout{Span: &dmtv1.ImportSpan{From: at}, Edges: edges})
	}
	st.layouts[i].Span.To = at + 1
}

// decodeChunks fills an empty buffer with one sample for each time, in order.
func decodeChunks(samples []source.Sample, chunks []source.Chunk) ([]source.Sample, error) {
	isAscending := true
	for _, c := range chunks {
		err := c.Each(func(v source.Sample) bool {
			isAscending = isAscending && (len(samples) == 0 || samples[len(samples)-1].AtMs < v.AtMs)
			samples = append(samples, v)
			return true
		})
		if err != nil {
			return nil, err
		}
	}
	if isAscending {
		return samples, nil
	}

	slices.SortStableFunc(samples, func(a, b source.Sample) int { return cmp.Compare(a.AtMs, b.AtMs) })
	return slices.CompactFunc(samples, func(a, b source.Sample) bool { return a.AtMs == b.AtMs }), nil
}
