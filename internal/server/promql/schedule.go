package promql

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The interval at which senders report is not stored. This file infers it from the buckets that have values,
// with one rule, findCycle. It reads only replicated data, so all members infer the same.
//
// The rule cannot tell a sender's interval from traffic that is just as regular. DESIGN.md has the details.

const (
	// commonPeriodSeconds is a multiple of all common scrape and export intervals.
	commonPeriodSeconds = 60

	// historyCycles is the length of the history, in the longest cycles that are found. A larger value costs
	// more and follows a change of the interval later. A smaller one has too few points of the slowest senders.
	historyCycles = 5

	// numSampledNodes is how many nodes are chosen by name, or as the busiest of a job, to be examined on their
	// own. A larger sample slows down every rate. A smaller one more often has only new or idle nodes.
	numSampledNodes = 4

	// A cycle must have this many times fewer mismatches than any shorter distance. With larger values, a few
	// missed scrapes hide it. With smaller ones, rare traffic passes for a cycle. One that does not divide
	// commonPeriodSeconds needs more evidence, because it also shortens windows such as 5m.
	commonContrast   = 3
	uncommonContrast = 5

	// firstSearchSeconds is the time in which lastLiveTime looks first. More reads more past label sets, and less
	// takes more requests.
	firstSearchSeconds = 6 * 3600

	// jobLabel distinguishes the senders on one node, which may report at different intervals.
	jobLabel = "job"
)

// maxCycleBuckets returns the longest cycle that is found: 5 minutes, or more with wide buckets. Every rate
// reads this many base buckets.
func maxCycleBuckets(bucketSeconds int64) int64 { return max(30, 5*60/bucketSeconds) }

// reportingSchedule describes how often the values of a selector arrive. It is zero if they arrive irregularly.
type reportingSchedule struct {
	// cycles has the times in seconds after which the points of some senders repeat, as multiples of the base
	// bucket. A window of such a length always has the same number of their points.
	cycles          []int64
	cycleSeconds    int64 // the common multiple of cycles
	intervalSeconds int64 // between two points of a sender; 0 if it is unknown, or differs between senders
	hasCycleOfNode  bool  // a single node shows one of the cycles, and not only a job as a whole
}

// includes reports whether a cycle is the common multiple of some of r.cycles. A longer one would not do,
// because it does not fit every window.
func (r reportingSchedule) includes(cycleSeconds int64) bool {
	common := int64(1)
	for _, cycle := range r.cycles {
		if cycleSeconds%cycle == 0 {
			common = lcm(common, cycle)
		}
	}
	return common == cycleSeconds
}

// senderKey identifies one job, on one node or on window.AllNodes.
type senderKey struct{ job, node string }

// senderOf returns the key of a result that is grouped by senderLabels.
func senderOf(labels []window.Label, node string) senderKey {
	if len(labels) == 0 {
		return senderKey{node: node}
	}
	return senderKey{labels[0].Value, node}
}

// pointHistories has, for each sender and consecutive base buckets, the number of nodes with a point.
type pointHistories map[senderKey][]int

// senderHistories is the evidence for a schedule.
type senderHistories struct {
	points  pointHistories
	traffic trafficByJob // nil for a single node
}

// hasPointInLast reports whether any sender has a point in the given number of newest buckets.
func (h pointHistories) hasPointInLast(buckets int) bool {
	for _, counts := range h {
		if countNonZero(counts[max(0, len(counts)-buckets):]) > 0 {
			return true
		}
	}
	return false
}

// inferSchedule infers how often the senders of s report, from their last values in a span.
func (v *evaluation) inferSchedule(s *resolvedSelector, span window.Span) (reportingSchedule, error) {
	return v.cachedSchedule(fmt.Sprint(s.seriesKey(), span), func() (reportingSchedule, error) {
		histories, err := v.readHistories(s, span.To)
		if err != nil {
			return reportingSchedule{}, err
		}
		schedule, err := v.findSchedule(s, histories, span.To)
		if err != nil || schedule.cycleSeconds > 0 || histories.points.hasPointInLast(livenessGapSeconds/int(v.Tiers.Base())) {
			return schedule, err
		}

		// The senders may have stopped earlier in the graph.
		end, err := v.lastLiveTime(s, span)
		if err != nil || end <= span.From || end >= span.To-livenessGapSeconds {
			return schedule, err
		}
		return v.inferScheduleAt(s, end)
	})
}

// inferScheduleAt infers how often the senders of s report before a time.
func (v *evaluation) inferScheduleAt(s *resolvedSelector, end int64) (reportingSchedule, error) {
	return v.cachedSchedule(fmt.Sprint(s.seriesKey(), s.senderLabels(), end), func() (reportingSchedule, error) {
		histories, err := v.readHistories(s, end)
		if err != nil {
			return reportingSchedule{}, err
		}
		return v.findSchedule(s, histories, end)
	})
}

// cachedSchedule calls infer once for each key, because the selectors of an expression often have the same senders.
func (v *evaluation) cachedSchedule(key string, infer func() (reportingSchedule, error)) (reportingSchedule, error) {
	if schedule, ok := v.schedulesByKey[key]; ok {
		return schedule, nil
	}
	schedule, err := infer()
	if err != nil {
		return reportingSchedule{}, err
	}

	if v.schedulesByKey == nil {
		v.schedulesByKey = make(map[string]reportingSchedule)
	}
	v.schedulesByKey[key] = schedule
	return schedule, nil
}

// combineCycles returns the schedule of the senders whose histories end at a time.
func (v *evaluation) combineCycles(s *resolvedSelector, histories pointHistories, end int64) (reportingSchedule, error) {
	var schedule reportingSchedule
	var intervals []int64
	base := int64(v.Tiers.Base())
	findSilences := sync.OnceValues(func() (map[senderKey]bool, error) { return v.findSilences(s, histories, end) })
	for sender, nodeCounts := range histories {
		buckets, points := findCycle(nodeCounts, base)
		if buckets == 0 {
			continue
		}

		// The points of a slow sender each have a live span of their own. One that stays live between
		// its values reports more often, and has periodic traffic.
		cycle := int64(buckets) * base
		interval := cycle / int64(points)
		if interval > livenessGapSeconds+base {
			hasSilences, err := findSilences()
			if err != nil {
				return reportingSchedule{}, err
			}
			if !hasSilences[sender] {
				continue
			}
		}

		schedule.cycles = append(schedule.cycles, cycle)
		if sender.node != window.AllNodes {
			intervals = append(intervals, interval)
			schedule.hasCycleOfNode = true
		}
	}

	if len(schedule.cycles) > 0 {
		schedule.cycleSeconds = commonCycle(schedule.cycles, base, longWindowSeconds)
	}
	if len(intervals) > 0 && slices.Min(intervals) == slices.Max(intervals) && lcm(base, intervals[0]) == schedule.cycleSeconds {
		schedule.intervalSeconds = intervals[0]
	}
	return schedule, nil
}

// findSilences reports which senders of some histories have several live spans before a time.
func (v *evaluation) findSilences(s *resolvedSelector, histories pointHistories, end int64) (map[senderKey]bool, error) {
	f := s.storageFilter(v.historySpan(end, historyCycles))
	groups, err := v.Source.LiveGroups(v.ctx, f, s.senderLabels(), false)
	if err != nil {
		return nil, err
	}

	var nodes []string
	for sender := range histories {
		if sender.node != window.AllNodes && !slices.Contains(nodes, sender.node) {
			nodes = append(nodes, sender.node)
		}
	}
	if len(nodes) > 0 {
		f.Labels = append(f.Labels, match.In(match.Node, nodes...))
		ofNodes, err := v.Source.LiveGroups(v.ctx, f, s.senderLabels(), true)
		if err != nil {
			return nil, err
		}
		groups = append(groups, ofNodes...)
	}

	hasSilences := make(map[senderKey]bool)
	for _, g := range groups {
		hasSilences[senderOf(g.Labels, g.Node)] = len(g.Spans) > 1
	}
	return hasSilences, nil
}

// findCycle returns the number of buckets after which a sender's points repeat, and how many buckets of its last
// cycle have points. Both are 0 if the points are too few or irregular. A point every 15 s gives 3 and 2.
func findCycle(nodeCounts []int, bucketSeconds int64) (buckets, points int) {
	// The time before the first and after the last point says nothing about the interval.
	first := slices.IndexFunc(nodeCounts, func(n int) bool { return n > 0 })
	if first < 0 {
		return 0, 0
	}
	nodeCounts = nodeCounts[first:]
	for nodeCounts[len(nodeCounts)-1] == 0 {
		nodeCounts = nodeCounts[:len(nodeCounts)-1]
	}

	// Compare the history with itself at each distance. The cycle is the last distance that fits far better than
	// all shorter ones. A perfect fit counts as one mismatch, so that two points prove nothing.
	fewest := math.MaxInt
	longest := min(int(maxCycleBuckets(bucketSeconds)), (len(nodeCounts)-1)/2)
	for distance := 1; distance <= longest; distance++ {
		mismatches := 0
		for i := distance; i < len(nodeCounts) && mismatches < fewest; i++ { // any more would change nothing
			difference := nodeCounts[i] - nodeCounts[i-distance]
			mismatches += max(difference, -difference)
		}

		contrast := uncommonContrast
		if commonPeriodSeconds%(int64(distance)*bucketSeconds) == 0 {
			contrast = commonContrast
		}
		if distance > 1 && contrast*max(1, mismatches) < fewest {
			buckets = distance
		}
		fewest = min(fewest, mismatches)
	}
	if buckets > 0 {
		return buckets, countNonZero(nodeCounts[len(nodeCounts)-buckets:])
	}

	// One bucket has no shorter distance to beat. It is the cycle if nearly all of the last buckets have points.
	last := nodeCounts[max(0, len(nodeCounts)-12):]
	if len(last) >= 4 && 6*countNonZero(last) >= 5*len(last) {
		return 1, 1
	}
	return 0, 0
}

// readHistories returns the points of s before a time: of a sample of its nodes, and of each job as a whole.
// Reading all nodes would cost more than most queries. The fleet rows of a job cover the others, and are kept
// for longer, but show no cycle if its nodes are evenly staggered or come and go.
func (v *evaluation) readHistories(s *resolvedSelector, end int64) (senderHistories, error) {
	short, long := v.historySpan(end, 1), v.historySpan(end, historyCycles)
	sample, err := v.sampleNodes(s, end)
	if err != nil {
		return senderHistories{}, err
	}
	if len(sample) == 0 {
		return v.readJobHistories(s, long)
	}

	// Most senders are fast and regular, so try a short history first.
	base := int64(v.Tiers.Base())
	readNodes := startIfRemote(v, func() (pointHistories, error) { return v.readNodeHistories(s, sample, short) })
	jobs, err := v.readJobHistories(s, short)
	if err != nil {
		return senderHistories{}, err
	}
	if jobs.points.areConclusive(base) {
		nodes, err := readNodes()
		if err != nil || len(nodes) > 0 && nodes.areConclusive(base) {
			maps.Copy(jobs.points, nodes)
			return jobs, err
		}
	}
	return v.readLongHistories(s, sample, long)
}

// readLongHistories returns the histories of some nodes, with their baselines, and those of whole jobs.
func (v *evaluation) readLongHistories(s *resolvedSelector, nodes []string, span window.Span) (senderHistories, error) {
	var histories pointHistories
	f := s.storageFilter(span)
	f.Labels = append(f.Labels, match.In(match.Node, nodes...))
	ctx := v.ctx
	f.LiveNeed = func(job []window.Label) spanset.Set {
		if slices.ContainsFunc(nodes, func(node string) bool { return histories[senderOf(job, node)] != nil }) {
			return spanset.Set{span}
		}
		return nil
	}
	readLiveGroups := startIfRemote(v, func() ([]storage.LiveGroup, error) { return v.Source.LiveGroups(ctx, f, s.senderLabels(), true) })
	readJobs := startIfRemote(v, func() (senderHistories, error) { return v.readJobHistories(s, span) })

	histories, err := v.readNodeHistories(s, nodes, span)
	if err != nil {
		return senderHistories{}, err
	}
	groups, err := readLiveGroups()
	if err != nil {
		return senderHistories{}, err
	}

	// A new series begins with a baseline, which is a point without values.
	for _, g := range groups {
		nodeCounts, live := histories[senderOf(g.Labels, g.Node)], g.Spans
		if nodeCounts != nil && len(live) > 0 && live[0].From > span.From {
			nodeCounts[(live[0].From-span.From)/int64(v.Tiers.Base())] = 1
		}
	}

	jobs, err := readJobs()
	maps.Copy(histories, jobs.points)
	return senderHistories{histories, jobs.traffic}, err
}

// historySpan returns the time of some of the longest cycles before an end.
func (v *evaluation) historySpan(end, numCycles int64) window.Span {
	base := int64(v.Tiers.Base())
	return window.Span{From: max(window.MinTime, end-numCycles*maxCycleBuckets(base)*base), To: end}
}

// sampleNodes returns a few nodes of s that were live in the longest cycle before a time.
func (v *evaluation) sampleNodes(s *resolvedSelector, end int64) ([]string, error) {
	// Choose from the sorted list of all nodes. The first few that a member finds depend on its archive.
	nodes, err := v.Source.SomeNodeIDs(v.ctx, s.storageFilter(v.historySpan(end, 1)), math.MaxInt32)
	if err != nil {
		return nil, err
	}
	slices.Sort(nodes)

	sample := make([]string, min(len(nodes), numSampledNodes))
	for i := range sample {
		sample[i] = nodes[i*len(nodes)/len(sample)]
	}
	return sample, nil
}

// areConclusive reports whether short histories all repeat exactly or have no empty bucket. In so few buckets,
// chance can produce a nearly regular pattern.
func (h pointHistories) areConclusive(bucketSeconds int64) bool {
	for _, counts := range h {
		if slices.Contains(counts, 0) && !repeatsExactly(counts, bucketSeconds) {
			return false
		}
	}
	return true
}

// repeatsExactly reports whether a history has a cycle without any mismatch.
func repeatsExactly(nodeCounts []int, bucketSeconds int64) bool {
	cycle, _ := findCycle(nodeCounts, bucketSeconds)
	return cycle > 0 && slices.Equal(nodeCounts[cycle:], nodeCounts[:len(nodeCounts)-cycle])
}

// readJobHistories returns the histories of whole jobs in a span.
func (v *evaluation) readJobHistories(s *resolvedSelector, span window.Span) (senderHistories, error) {
	q := v.historyQuery(s, span)
	histories := make(pointHistories)

	// The jobs of a single node have the histories of that node, which are cheaper to read.
	if len(q.Query.Nodes) == 1 {
		ofNode, err := v.readNodeHistories(s, q.Query.Nodes, span)
		for sender, counts := range ofNode {
			histories[senderKey{sender.job, window.AllNodes}] = counts
		}
		return senderHistories{points: histories}, err
	}

	traffic := make(trafficByJob)
	err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		var t *jobTraffic
		var nodeCounts []int
		for i := range part.Results {
			r := &part.Results[i]
			bucket, ok := findBucket(q.Windows, r.Span)
			if !ok || r.Count == 0 {
				continue
			}

			// The results of a job are adjacent, so one lookup serves them all.
			sender := senderOf(r.Labels, window.AllNodes)
			if t == nil || t.job != sender.job {
				t = traffic.getOrAdd(sender.job, span, len(q.Windows))
				nodeCounts = histories.getOrAdd(sender, len(q.Windows))
			}
			nodeCounts[bucket] = r.Nodes
			t.record(bucket, r)
		}
		return nil
	})
	return senderHistories{histories, traffic}, ignoreUnknownMetric(err)
}

// readNodeHistories returns the histories of the listed nodes in a span.
func (v *evaluation) readNodeHistories(s *resolvedSelector, nodes []string, span window.Span) (pointHistories, error) {
	q := v.historyQuery(s, span)
	q.Query.Nodes, q.Query.NodeSyntax = nodes, window.LiteralNodes
	q.Query.ByNode = true

	// For single nodes, QueryNumbers is several times faster than QueryWindows.
	histories := make(pointHistories)
	_, err := v.Source.QueryNumbers(v.ctx, q, evaluate.Numbers{OnlyPresence: true, OnSeries: func(series evaluate.Series) error {
		for _, i := range series.Windows {
			if bucket, ok := findBucket(q.Windows, series.Spans[i]); ok {
				histories.getOrAdd(senderOf(series.Labels, series.Node), len(q.Windows))[bucket] = 1
			}
		}
		return nil
	}})
	return histories, ignoreUnknownMetric(err)
}

// historyQuery returns a query by sender, with a window for each base bucket of a span.
func (v *evaluation) historyQuery(s *resolvedSelector, span window.Span) storage.WindowsQuery {
	base := int64(v.Tiers.Base())
	q := s.storageQuery(window.Query{GroupBy: s.senderLabels()})
	q.Windows = make([]window.Span, 0, max(0, span.Seconds()/base))
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}
	return q
}

// findBucket returns the index of a result's span among consecutive base buckets. It returns false for a wider
// bucket that has replaced some of them, so that those count as empty.
func findBucket(buckets []window.Span, span window.Span) (index int, ok bool) {
	base := buckets[0].Seconds()
	return int((span.From - buckets[0].From) / base), span.Seconds() == base
}

// getOrAdd returns the history of a sender, which begins with the given number of empty buckets.
func (h pointHistories) getOrAdd(sender senderKey, numBuckets int) []int {
	counts := h[sender]
	if counts == nil {
		counts = make([]int, numBuckets)
		h[sender] = counts
	}
	return counts
}

// senderLabels returns the labels that distinguish the senders of s on one node.
func (s *resolvedSelector) senderLabels() []string {
	if s.hasLabel(jobLabel) {
		return []string{jobLabel}
	}
	return nil
}

// lastLiveTime returns the end of the last base bucket in span in which s has a live series, or span.From.
func (v *evaluation) lastLiveTime(s *resolvedSelector, span window.Span) (int64, error) {
	// Search backwards in growing parts, so that the older label sets stay unread. A gateway would need a round trip for each.
	first := int64(firstSearchSeconds)
	if v.Remote != nil {
		first = span.Seconds()
	}

	for to, seconds := span.To, first; to > span.From; to, seconds = to-seconds, 4*seconds {
		groups, err := v.Source.LiveGroups(v.ctx, s.storageFilter(window.Span{From: max(span.From, to-seconds), To: to}), nil, false)
		if err != nil {
			return 0, err
		}
		if len(groups) > 0 && len(groups[0].Spans) > 0 {
			live := groups[0].Spans
			return v.Tiers.Base().Ceil(live[len(live)-1].To), nil
		}
	}
	return span.From, nil
}

func countNonZero(counts []int) (n int) {
	for _, count := range counts {
		n += min(count, 1)
	}
	return n
}

func lcm(a, b int64) int64 {
	gcd, rest := a, b
	for rest != 0 {
		gcd, rest = rest, gcd%rest
	}
	return a / gcd * b
}
