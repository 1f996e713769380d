package importer

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/ingest/assembly"
	"github.com/distributed-median-tracker/dmt/internal/ingest/outcome"
	metricstream "github.com/distributed-median-tracker/dmt/internal/stream"
)

// replicaReachMs is the distance within which a point of a preferred replica replaces that of another. It
// must cover half of a scrape interval. A longer one leaves gaps where the preferred replica was down.
const replicaReachMs = 60_000

// point is one scrape of a histogram, or its end.
type point struct {
	atMs    int64
	encoded []byte // a Histogram of remote write; nil for an end
	buckets int
}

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
	for _, st := range streams {
		points, err := d.decodeStream(st)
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
func (d *decoder) decodeStream(st *stream) (points []point, _ error) {
	others, err := decodeChunks(nil, st.otherBuckets)
	if err != nil {
		return nil, err
	}
	for _, v := range others {
		if !v.IsStale() {
			d.skip(*st.otherReason, v.AtMs)
		}
	}

	for _, c := range st.native {
		err := c.Each(func(v source.Sample) bool {
			if v.IsStale() {
				points = append(points, point{atMs: v.AtMs})
			} else if v.IsHistogram() {
				points = append(points, encodeNative(&v))
			}
			return true
		})
		if err != nil {
			return nil, err
		}
	}

	points, err = d.appendClassic(points, st)
	rank := func(p point) int64 {
		if p.isEnd() {
			return 2*p.atMs + 1
		}
		return 2 * p.atMs
	}
	slices.SortStableFunc(points, func(a, b point) int { return cmp.Compare(rank(a), rank(b)) })
	return slices.CompactFunc(points, func(a, b point) bool { return a.atMs == b.atMs }), err
}

// appendClassic joins the columns of a stream by time.
func (d *decoder) appendClassic(points []point, st *stream) (_ []point, err error) {
	for i, c := range st.classic {
		if i == len(d.columns) {
			d.columns = append(d.columns, nil)
		}
		if d.columns[i], err = decodeChunks(d.columns[i][:0], c.chunks); err != nil {
			return nil, err
		}
	}

	rest := slices.Clone(d.columns[:len(st.classic)])
	scrape := make([]assembly.Sample, 0, len(rest))
	for {
		atMs := int64(math.MaxInt64)
		for _, samples := range rest {
			if len(samples) > 0 {
				atMs = min(atMs, samples[0].AtMs)
			}
		}
		if atMs == math.MaxInt64 {
			return points, nil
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
		case whole.Histogram != nil, whole.Discarded != nil:
			d.skip(*cmp.Or(st.IgnoredClassic, whole.Discarded), atMs)
		}
	}
}

// decodeChunks fills an empty buffer with one sample for each time, in order.
func decodeChunks(samples []source.Sample, chunks []source.Chunk) ([]source.Sample, error) {
	for _, c := range chunks {
		err := c.Each(func(v source.Sample) bool {
			samples = append(samples, v)
			return true
		})
		if err != nil {
			return nil, err
		}
	}

	slices.SortStableFunc(samples, func(a, b source.Sample) int { return cmp.Compare(a.AtMs, b.AtMs) })
	return slices.CompactFunc(samples, func(a, b source.Sample) bool { return a.AtMs == b.AtMs }), nil
}
