package storage

import (
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// An outage is a gap in which the sender was probably down: the live span before it has an end marker, and it holds at
// most about one usual scrape. The decision reads only the gap's own series, so it does not depend on the query. See
// "Outages" in DESIGN.md.

const (
	// usualScrapeSeconds is the time before an end marker that shows the usual scrape. A longer time reads more rows,
	// and a shorter one has too few scrapes of a slow sender.
	usualScrapeSeconds = 600

	// assumedScrapeSeconds stands in for the interval of the scrapes in a wider bucket. With a larger value, the shortest
	// gap of a running sender would pass for an outage. A smaller one misses the outages of slow senders.
	assumedScrapeSeconds = 100

	// endedGapsPerScan limits the counts in memory, at 2 KiB for each gap. A smaller value decodes blocks more often.
	endedGapsPerScan = 512
)

// isAboutOneScrape allows for a longer first scrape, and for three standard deviations of random arrivals. Usual
// scrapes of one or two values say too little for that, so they count as one.
func isAboutOneScrape(count uint64, usual float64) bool {
	if usual < 3 {
		usual = 1
	}
	return float64(count) <= 1.5*usual+3*math.Sqrt(usual)
}

// endedGap is a gap row whose series has an end marker before the values of the gap.
type endedGap struct {
	index      int // in the list of gap rows
	node       uint32
	count      uint64
	markerEnd  int64 // the end of the marker's bucket
	lastBucket int64 // the start of the base bucket with the values
	live       []rows.LiveSpan
}

// outageFinder decides the gaps of one query. It reuses its buffers for all metrics.
type outageFinder struct {
	*scanner
	counts [][]bucketCount // the result of countByBucket
}

// dropOutages removes the outages from the gap rows of a metric, in place.
func (s *outageFinder) dropOutages(m *metric, gaps []rows.Gap) ([]rows.Gap, error) {
	ended, err := s.findEndedGaps(m, gaps)
	if len(ended) == 0 || err != nil {
		return gaps, err
	}

	// Series that fail together share their reads.
	isOutage := make([]bool, len(gaps))
	byMarker := make(map[int64][]endedGap)
	for _, g := range ended {
		if isAboutOneScrape(g.count, 0) {
			isOutage[g.index] = true
		} else {
			byMarker[g.markerEnd] = append(byMarker[g.markerEnd], g)
		}
	}

	grid := s.newRowGrid(nodeRows, nil)
	for _, markerEnd := range slices.Sorted(maps.Keys(byMarker)) {
		before := grid.alignOutward(window.Span{From: markerEnd - usualScrapeSeconds, To: markerEnd})
		for batch := range slices.Chunk(byMarker[markerEnd], endedGapsPerScan) {
			nodes := lists.Map(batch, func(g endedGap) uint32 { return g.node })
			slices.Sort(nodes)
			nodes = slices.Compact(nodes)

			counts, err := s.countByBucket(m, nodes, grid, before)
			if err != nil {
				return nil, err
			}
			for _, g := range batch {
				at, _ := slices.BinarySearch(nodes, g.node)
				isOutage[g.index] = isAboutOneScrape(g.count, g.usualScrape(counts[at], before, s.cluster.Tiers.Base()))
			}
		}
	}

	kept := gaps[:0]
	for i, g := range gaps {
		if !isOutage[i] {
			kept = append(kept, g)
		}
	}
	return kept, nil
}

// findEndedGaps returns those gap rows of a metric whose previous live span has an end marker.
func (s *scanner) findEndedGaps(m *metric, gaps []rows.Gap) ([]endedGap, error) {
	nodes := new(rows.NodeSet)
	indexesByNode := make(map[uint32][]int)
	for i, g := range gaps {
		nodes.Add(g.Node)
		indexesByNode[g.Node] = append(indexesByNode[g.Node], i)
	}

	var ended []endedGap
	base := int64(s.cluster.Tiers.Base())
	err := s.newLivenessScan(s.ctx, nodes, allTime).eachRow([]*metric{m}, func(_ *metric, group uint32, row *rows.LivenessRow) error {
		for slot := range rows.SetBits(row.Present & nodes.Word(group)) {
			live := row.Series[slot].Spans
			for _, i := range indexesByNode[group*rows.GroupSize+uint32(slot)] {
				// The series must have been silent within the gap. Otherwise the marker belongs to an earlier one.
				g := gaps[i]
				at := slices.IndexFunc(live, func(l rows.LiveSpan) bool { return l.Last >= g.Span.To-base })
				if at < 1 || live[at].First <= g.Span.From || live[at-1].Signal != rows.SignalEnd {
					continue
				}

				count, err := sketch.CompactCount(g.Sketch)
				if err != nil {
					return newDamagedError(rows.TableGaps, "key "+rows.KeyText(g.Key()), err)
				}
				ended = append(ended, endedGap{i, g.Node, count, live[at-1].Last + base, g.Span.To - base, slices.Clone(live)})
			}
		}
		return s.countRow()
	})
	return ended, err
}

// bucketCount is the number of values of a series in a stored bucket.
type bucketCount struct {
	span  window.Span
	count uint64
}

// countByBucket returns the buckets with values for each of some sorted nodes of a metric, in a span that is aligned to
// the grid. The result is valid until the next call.
func (s *outageFinder) countByBucket(m *metric, nodes []uint32, grid *rowGrid, span window.Span) ([][]bucketCount, error) {
	snapshot, err := s.readMetric(m)
	if err != nil {
		return nil, err
	}
	reader := s.newNodeRowReader(nodes, nodeRows)

	s.counts = slices.Grow(s.counts[:0], len(nodes))[:len(nodes)]
	for at := range s.counts {
		s.counts[at] = s.counts[at][:0]
	}

	// Members roll up at different times, so the stored buckets may be finer than those that all of them have.
	for run, cover := range grid.logicalRuns(span) {
		var bucket window.Span
		add := func(at int, r evaluate.Row) error {
			n, err := sketch.CompactCount(r.Sketch)
			if err != nil {
				return s.RowError(r, err)
			}

			if !bucket.Contains(r.Bucket.Start) {
				bucket = window.Span{From: r.Bucket.Start, To: r.Bucket.Start + 1}.Outward(run.Width)
			}
			list := s.counts[at]
			if len(list) == 0 || list[len(list)-1].span != bucket {
				list = append(list, bucketCount{span: bucket})
			}
			list[len(list)-1].count += n
			s.counts[at] = list
			return nil
		}
		if err := s.eachBucketOf(snapshot, cover, func(b bucketRows) error { return reader.read(b, add) }); err != nil {
			return nil, err
		}
	}
	return s.counts, nil
}

// usualScrape returns a lower confidence bound on the median number of values in a scrape. It takes the buckets with
// values in a span before the marker.
func (g endedGap) usualScrape(buckets []bucketCount, before window.Span, base window.Width) float64 {
	liveSecondsIn := func(span window.Span) (seconds int64) {
		for _, l := range g.live {
			seconds += liveTimeOfSpan(l, base).Intersect(span).Seconds()
		}
		return seconds
	}

	// The interval is not stored. The closest scrapes show it to within a bucket, and the marker replaces a scrape.
	interval := int64(maxLiveGapSeconds)
	for i, b := range buckets {
		next := g.markerEnd - int64(base)
		if i+1 < len(buckets) {
			next = buckets[i+1].span.From
		}
		interval = min(interval, max(next, b.span.To)-b.span.From+int64(base)/2)
	}

	scrapes := make([]float64, 0, usualScrapeSeconds/window.TenSeconds)
	idleSeconds := liveSecondsIn(before) - int64(base) // without the marker's bucket
	for _, b := range buckets {
		// A wide bucket may include the gap itself, and time in which the series was not scraped.
		if b.span.From <= g.lastBucket && g.lastBucket < b.span.To {
			b.count -= min(b.count, g.count)
		}
		if b.count == 0 {
			continue
		}

		seconds := liveSecondsIn(b.span)
		scrapes = append(scrapes, float64(b.count)*assumedScrapeSeconds/float64(max(assumedScrapeSeconds, seconds)))
		idleSeconds -= max(seconds, interval)
	}
	scrapes = append(scrapes, make([]float64, max(0, idleSeconds/interval))...)
	if len(scrapes) == 0 {
		return 0
	}

	// The rank of the true median has a standard deviation of half the root of n. Go down by one and a half of these.
	slices.Sort(scrapes)
	n := float64(len(scrapes))
	return scrapes[max(0, int(n/2-0.75*math.Sqrt(n)))]
}
