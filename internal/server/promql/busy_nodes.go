package promql

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// A few nodes can have nearly all values of a job, and a sample by name then misses their interval. Counting
// the values of every node would cost several times as much as a short rate. So this file uses the counts of
// whole jobs to decide whether the sample has missed something, and in which buckets to look for it.
//
// Those counts never give the interval themselves, because they also repeat with periodic traffic.

const (
	// maxSearchedJobs limits the jobs whose busiest nodes are examined. A larger value slows down the rates
	// of many jobs with periodic traffic. A smaller one misses more jobs with an interval of their own.
	maxSearchedJobs = 3

	// Nodes are busy if they average minBusyValues in a point. With a smaller value, rare errors are searched
	// in vain. With a larger one, more evenly staggered nodes are missed among idle ones.
	minBusyValues = 2

	// The busy time of a job includes its minBusyBuckets fullest buckets. With fewer, a burst leaves too short
	// a time to show a cycle. With more, traffic that has just begun is found later.
	minBusyBuckets = 6
)

// jobTraffic holds the values of one job in a span of base buckets.
type jobTraffic struct {
	job  string
	span window.Span
	// levels has the square root of the number of values in each bucket, so that one burst hides no cycle.
	levels         []int
	values, points uint64 // points adds up the numbers of nodes in the buckets
}

// trafficByJob holds the traffic of the jobs of a selector.
type trafficByJob map[string]*jobTraffic

// getOrAdd returns the traffic of a job in a span with the given number of buckets.
func (t trafficByJob) getOrAdd(job string, span window.Span, numBuckets int) *jobTraffic {
	if t[job] == nil {
		t[job] = &jobTraffic{job: job, span: span, levels: make([]int, numBuckets)}
	}
	return t[job]
}

// record adds the result of the job in the bucket with the given index.
func (t *jobTraffic) record(bucket int, r *window.Result) {
	t.levels[bucket] = int(math.Sqrt(float64(r.Count)))
	t.values += r.Count
	t.points += uint64(r.Nodes)
}

// isBusy reports whether the job may have busy nodes. An empty bucket counts as a point without values, because
// rare errors often come a few at a time.
func (t *jobTraffic) isBusy() bool {
	emptyBuckets := len(t.levels) - countNonZero(t.levels)
	return t.values >= minBusyValues*(t.points+uint64(emptyBuckets))
}

// findSchedule returns the schedule of some histories that end at a time. If they do not explain the traffic of
// a job, it also examines the busiest nodes of that job.
func (v *evaluation) findSchedule(s *resolvedSelector, h senderHistories, end int64) (reportingSchedule, error) {
	schedule, err := v.combineCycles(s, h.points, end)
	if err != nil {
		return reportingSchedule{}, err
	}

	// Jobs usually share their interval, so the largest often explains the others.
	jobs := slices.SortedFunc(maps.Values(h.traffic), func(a, b *jobTraffic) int {
		return cmp.Or(cmp.Compare(b.values, a.values), cmp.Compare(a.job, b.job))
	})
	base, searched := int64(v.Tiers.Base()), 0
	for i, t := range jobs {
		// If the number of nodes repeats exactly, it already shows a node with another cycle.
		if schedule.hasCycleOfNode && repeatsExactly(h.points[senderKey{t.job, window.AllNodes}], base) {
			continue
		}

		// Busy nodes show as a cycle in the traffic, unless they are evenly staggered or the traffic is erratic.
		buckets, _ := findCycle(t.levels, base)
		hasOtherCycle := buckets > 1 && !schedule.includes(int64(buckets)*base)
		hasIdleSample := i == 0 && !schedule.hasCycleOfNode && t.isBusy()
		if !hasOtherCycle && !hasIdleSample {
			continue
		}

		busy, err := v.readBusyHistories(s, t, schedule)
		if err != nil {
			return reportingSchedule{}, err
		}
		if len(busy) > 0 {
			maps.Copy(h.points, busy)
			if schedule, err = v.combineCycles(s, h.points, end); err != nil {
				return reportingSchedule{}, err
			}
		}

		searched++
		if searched == maxSearchedJobs {
			break
		}
	}
	return schedule, nil
}

// readBusyHistories returns the histories of the busiest nodes of a job, in the time in which the job is busy.
// It omits those that add nothing to a known schedule.
func (v *evaluation) readBusyHistories(s *resolvedSelector, t *jobTraffic, known reportingSchedule) (pointHistories, error) {
	ofJob := *s
	if s.hasLabel(jobLabel) {
		ofJob.labelConditions = append(slices.Clip(s.labelConditions), match.In(jobLabel, t.job))
	}

	base := int64(v.Tiers.Base())
	span, fullest := t.findBusyTime(base)
	nodes, err := v.findBusiestNodes(&ofJob, fullest)
	if err != nil || len(nodes) == 0 {
		return nil, err
	}

	histories, err := v.readNodeHistories(&ofJob, nodes, span)
	maps.DeleteFunc(histories, func(_ senderKey, counts []int) bool {
		buckets, _ := findCycle(counts, base)
		return buckets == 0 || known.hasCycleOfNode && known.includes(int64(buckets)*base)
	})
	if err != nil || len(histories) == 0 {
		return nil, err
	}

	// The cycle of one of dmt's own clients is that of its traffic, and must not shorten any window.
	isExact, err := v.readsExactValues(&ofJob, nodes, fullest)
	if err != nil || isExact {
		return nil, err
	}
	return histories, nil
}

// findBusyTime returns the time from the first to the last bucket with about a quarter of the values of the fullest
// ones. Outside it, the stray values of an idle node would hide its cycle. The second result has the fullest
// bucket in each of numSampledNodes parts of that time, so that a burst decides only one.
func (t *jobTraffic) findBusyTime(bucketSeconds int64) (span window.Span, fullest []window.Span) {
	sorted := slices.Sorted(slices.Values(t.levels))
	least := max(1, sorted[len(sorted)-min(len(sorted), minBusyBuckets)]/2)
	isBusy := func(level int) bool { return level >= least }
	first, end := slices.IndexFunc(t.levels, isBusy), len(t.levels)
	for !isBusy(t.levels[end-1]) {
		end--
	}

	startOf := func(bucket int) int64 { return t.span.From + int64(bucket)*bucketSeconds }
	partLength := (end - first + numSampledNodes - 1) / numSampledNodes
	for from := first; from < end; from += partLength {
		part := t.levels[from:min(from+partLength, end)]
		i := from + slices.Index(part, slices.Max(part))
		fullest = append(fullest, window.Span{From: startOf(i), To: startOf(i + 1)})
	}
	return window.Span{From: startOf(first), To: startOf(end)}, fullest
}

// findBusiestNodes returns the node of s with the most values in each of some buckets, sorted and without repeats.
func (v *evaluation) findBusiestNodes(s *resolvedSelector, buckets []window.Span) ([]string, error) {
	q := s.storageQuery(window.Query{ByNode: true})
	q.Windows = buckets

	// Members list nodes in different orders, so the name decides a tie.
	nodeByWindow, countByWindow := make(map[int32]string), make(map[int32]float64)
	_, err := v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnSeries: func(series evaluate.Series) error {
		for row, w := range series.Windows {
			count := series.Values[row]
			if count > countByWindow[w] || count == countByWindow[w] && series.Node < nodeByWindow[w] {
				nodeByWindow[w], countByWindow[w] = series.Node, count
			}
		}
		return nil
	}})
	return slices.Compact(slices.Sorted(maps.Values(nodeByWindow))), ignoreUnknownMetric(err)
}
