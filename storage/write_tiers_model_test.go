package storage

import (
	"maps"
	"slices"
	"strings"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// modelDelta is the model's record of one applied delta.
type modelDelta struct {
	metric, node string
	start        int64
	values       []int64
	late         bool // the base bucket's fleet row had already expired on arrival
	isClassic    bool // the values arrived in explicit buckets
}

func (f modelDelta) sketch() *sketch.Sketch {
	if f.isClassic {
		return classicSketch(f.values...)
	}
	s := sketch.New(testPrecision)
	for _, v := range f.values {
		s.AddInt(v)
	}
	return s
}

// tierModel computes the expected state from all deltas that were ever applied.
type tierModel struct {
	tiers        window.Tiers
	format       ClusterFormat
	classicNodes []string // senders of explicit buckets
	facts        []modelDelta
	clockMs      int64
	expiryMs     int64
	heldMs       int64
	peakMs       int64            // highest expiry clock so far
	kept         retentionCutoffs // including the effect of ageByPattern
	tiersKept    retentionCutoffs
	ageByPattern map[string]int64 // retention rules, each of which matches every name
	index        uint64
	entries      []*Entry
	seq          uint64
	removalModel
	signals map[seriesName][]signalAt // see state_liveness_model_test.go
}

// advanceClock advances the model's clocks, and suspends expiry after a jump.
func (m *tierModel) advanceClock(ms int64, accept bool) {
	jump := m.clockMs != 0 && ms-m.clockMs > 3600_000
	m.clockMs = max(m.clockMs, ms)
	switch {
	case accept:
		m.heldMs = 0
	case jump:
		m.heldMs = m.clockMs
	case m.clockMs >= m.heldMs+24*3600_000:
		m.heldMs = 0
	}
	if m.heldMs == 0 {
		m.expiryMs = m.clockMs
	}
	m.peakMs = max(m.peakMs, m.expiryMs)
	m.expire()
}

func (m *tierModel) expire() {
	node, fleet := m.tiers.Horizons(m.expiryMs / 1000)
	if m.kept.nodeRows == nil {
		m.kept = retentionCutoffs{node, fleet}
		m.tiersKept = m.kept
	}
	m.tiersKept = laterCutoffs(m.tiersKept, retentionCutoffs{node, fleet})
	m.kept = laterCutoffs(m.kept, m.tiersKept)

	if len(m.ageByPattern) > 0 {
		cutoff := m.tiers[len(node)-1].Width.Floor(m.expiryMs/1000 - slices.Max(slices.Collect(maps.Values(m.ageByPattern))))
		all := slices.Repeat([]int64{cutoff}, len(node))
		m.kept = laterCutoffs(m.kept, retentionCutoffs{all, all})
	}
	m.expireSignals()
}

func laterCutoffs(a, b retentionCutoffs) retentionCutoffs {
	later := retentionCutoffs{slices.Clone(a.nodeRows), slices.Clone(a.fleetRows)}
	for i := range later.nodeRows {
		later.nodeRows[i], later.fleetRows[i] = max(a.nodeRows[i], b.nodeRows[i]), max(a.fleetRows[i], b.fleetRows[i])
	}
	return later
}

// interval returns the step that contains t, joined with its neighbours where they split a bucket
// of the finest retained tier.
func (m *tierModel) interval(t int64, q window.Query, span window.Span, finest func(int64) int) window.Span {
	step := int64(q.Step / time.Second)
	if step == 0 {
		return span
	}
	tells := func(b int64) bool { return b%int64(m.tiers[finest(b)].Width) == 0 }
	ahead := zoneOffset(q)
	cuts := func(b int64) bool {
		// UTC midnight replaces a local midnight that lies inside a bucket.
		return tells(b) && ((b+ahead)%step == 0 || b%step == 0 && !tells(b-ahead))
	}
	from, to := t, t+10
	for from > span.From && !cuts(from) {
		from -= 10
	}
	for to < span.To && !cuts(to) {
		to += 10
	}
	return window.Span{From: from, To: to}
}

// zoneOffset returns the offset of a query's time zone from UTC, for a zone without daylight
// saving.
func zoneOffset(q window.Query) int64 {
	if q.Zone.IsUTC() || q.Step < 24*time.Hour {
		return 0
	}
	return int64(q.Zone.Offsets[0].Seconds)
}

// sameDays checks the time zone fields of a result, and copies them to the expected one. Steps
// without a result may split buckets too.
func (m *tierModel) sameDays(q window.Query, got, want *window.Answer) bool {
	fleet := len(q.Nodes)+len(q.Exclude) == 0 && !q.ByNode && !q.Weighs()
	finest, ahead, step := m.finestOf(q, fleet), zoneOffset(q), int64(q.Step/time.Second)
	stands := func(b int64) bool {
		return ahead != 0 && b%step == 0 && (b-ahead)%int64(m.tiers[finest(b-ahead)].Width) != 0
	}
	until := int64(0)
	for _, r := range want.Results {
		if stands(r.Span.From) || stands(r.Span.To) {
			until = max(until, r.Span.To)
		}
	}
	ok := got.UTCUntil >= until && (ahead != 0 || got.UTCUntil == 0) && (got.Zone != "") == (ahead != 0)
	want.Zone, want.UTCUntil = got.Zone, got.UTCUntil
	return ok
}

// selectDeltas returns the deltas that a query selects, keyed by the labels of their group, and
// whether any metric has the name.
func (m *tierModel) selectDeltas(q window.Query) (groups map[string][]modelDelta, labels map[string][]window.Label, known bool) {
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		panic(err)
	}
	match, err := q.NodeMatcher()
	if err != nil {
		panic(err)
	}
	groups, labels = make(map[string][]modelDelta), make(map[string][]window.Label)
	for _, f := range m.facts {
		name := window.Metric(strings.TrimPrefix(f.metric, rows.ShadowMark))
		if strings.HasPrefix(f.metric, rows.ShadowMark) != q.Quarantined {
			continue
		}
		_, one := sel.Metric()
		known = known || sel.Match(name) || !one && name.Name() == sel.Name()
		if !sel.Match(name) || !match.Match(f.node) {
			continue
		}
		key := ""
		var of []window.Label
		for _, l := range q.GroupBy {
			value := ""
			for _, have := range name.Labels() {
				if strings.TrimPrefix(have.Name, window.ResourcePrefix) == l {
					value = have.Value
				}
			}
			key += value + "\x00"
			of = append(of, window.Label{Name: l, Value: value})
		}
		groups[key], labels[key] = append(groups[key], f), of
	}
	return groups, labels, known
}

// finestOf returns the finest tier that all metrics of a query retain. A low-resolution span in one
// of them applies to all.
func (m *tierModel) finestOf(q window.Query, fleet bool) func(int64) int {
	sel, err := window.ParseSelector(string(q.Metric))
	if err != nil {
		panic(err)
	}
	metrics := map[string]bool{}
	for _, f := range m.facts {
		if selects(sel, q, f.metric) {
			metrics[f.metric] = true
		}
	}
	return func(t int64) int {
		tier := m.finest("", false)(t)
		if fleet {
			tier = m.finest("", true)(t)
		}
		for name := range metrics {
			tier = max(tier, m.finest(name, fleet)(t))
		}
		return tier
	}
}

// expectedResult computes the expected result from the raw values.
func (m *tierModel) expectedResult(q window.Query) (window.Answer, error) {
	a := window.Answer{Metric: q.Metric, Asked: q.Span, Read: q.Read, Method: q.Method, Vote: q.Vote, MaxShare: q.MaxShare}
	fleet := len(q.Nodes)+len(q.Exclude) == 0 && !q.ByNode && !q.Weighs()
	cutoffs := m.cutoffs(fleet)
	groups, labels, known := m.selectDeltas(q)
	finest := m.finestOf(q, fleet)
	if !known {
		return a, window.ErrUnknownMetric
	}
	ever := window.Span{From: window.MaxTime, To: window.MinTime}
	for _, facts := range groups {
		for _, f := range facts {
			if !m.expired(f.metric, "", fleet) {
				ever.From, ever.To = min(ever.From, f.start), max(ever.To, f.start+10)
			}
		}
	}
	if !q.Span.IsAll() {
		a.Span = m.outward(q.Span, cutoffs, finest)
	} else if ever.From < ever.To {
		a.Span = m.outward(ever, cutoffs, finest)
	}
	covered := a.Span
	if spans, _ := m.windows(q, nil, covered, cutoffs, finest); len(spans) > 0 {
		a.Span.From = spans[0].From
	}
	a.Units = mixedUnits(groups, a.Span)
	a.ExpiredBefore = expiredBefore(q, groups, covered, cutoffs[len(cutoffs)-1])
	match, err := q.NodeMatcher()
	if err != nil {
		return a, err
	}
	a.Completeness = m.completeness(q, covered, match)
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		var results []window.Result
		if q.Range == 0 {
			results = m.results(q, groups[key], covered, finest)
		} else {
			_, results = m.windows(q, groups[key], covered, cutoffs, finest)
		}
		slices.SortStableFunc(results, func(x, y window.Result) int { return strings.Compare(x.Node, y.Node) })
		for _, r := range results {
			r.Labels, r.Units = labels[key], unitsIn(groups[key], a.Span)
			a.Results = append(a.Results, r)
		}
	}
	return a, nil
}

func (m *tierModel) cutoffs(fleet bool) []int64 {
	if fleet {
		return m.kept.fleetRows
	}
	return m.kept.nodeRows
}

// expired reports whether all rows of a metric, or of one node of it, have expired.
func (m *tierModel) expired(metric, node string, fleet bool) bool {
	oldest := m.cutoffs(fleet)[len(m.tiers)-1]
	return !slices.ContainsFunc(m.facts, func(f modelDelta) bool {
		return f.metric == metric && (node == "" || f.node == node) && f.start >= oldest
	})
}

// removalExplainsExpiry reports whether q would report the expiry before if no value had been removed. Once a series has
// lost its last value, storage knows only the latest time that its expired values can have.
func (m *tierModel) removalExplainsExpiry(q window.Query, before int64) bool {
	former := *m
	former.facts = slices.Concat(m.facts, m.removed)
	a, err := former.expectedResult(q)
	return err == nil && a.ExpiredBefore == before
}

// expiredBefore returns the cutoff if a series, or without node patterns a metric, has values before the end and after the start
// of the expired part of the query's windows.
func expiredBefore(q window.Query, groups map[string][]modelDelta, covered window.Span, cutoff int64) int64 {
	from, to := q.Span.From, min(q.Span.To, cutoff)
	if q.Range > 0 && !covered.Empty() {
		firstEnd := min(window.Width(q.Step/time.Second).Ceil(covered.From+1), covered.To)
		from = min(from, firstEnd-int64(q.Range/time.Second))
	}
	if q.Span.IsAll() || q.Span.From == window.MinTime && cutoff < q.Span.To || from >= to {
		return 0
	}

	hasEarlier, hasLater := make(map[string]bool), make(map[string]bool)
	for _, f := range slices.Concat(slices.Collect(maps.Values(groups))...) {
		key := f.metric
		if len(q.Nodes)+len(q.Exclude) > 0 {
			key += " " + f.node
		}

		hasEarlier[key] = hasEarlier[key] || f.start < to
		hasLater[key] = hasLater[key] || f.start+10 > from
		if hasEarlier[key] && hasLater[key] {
			return cutoff
		}
	}
	return 0
}

// unitsIn returns the units of the values in a span.
func unitsIn(facts []modelDelta, span window.Span) []string {
	units := make(map[string]bool)
	for _, f := range facts {
		if span.Contains(f.start) {
			units[window.Metric(f.metric).Unit()] = true
		}
	}
	return slices.Sorted(maps.Keys(units))
}

// mixedUnits returns the units of the groups that have several in a span.
func mixedUnits(groups map[string][]modelDelta, span window.Span) (mixed []string) {
	for _, facts := range groups {
		if units := unitsIn(facts, span); len(units) > 1 {
			mixed = append(mixed, units...)
		}
	}
	slices.Sort(mixed)
	return slices.Compact(mixed)
}

// windows computes the result of every window of a query with a range.
func (m *tierModel) windows(q window.Query, facts []modelDelta, covered window.Span, cutoffs []int64, finest func(int64) int) (spans []window.Span, results []window.Result) {
	if q.Range == 0 {
		return nil, nil
	}
	step, length := int64(q.Step/time.Second), int64(q.Range/time.Second)
	for t := covered.From; t < covered.To; t += 10 {
		if (t+10)%step != 0 && t+10 != covered.To {
			continue
		}
		span := m.outward(window.Span{From: t + 10 - length, To: t + 10}, cutoffs, finest)
		if span.Empty() || len(spans) > 0 && spans[len(spans)-1] == span {
			continue
		}
		spans = append(spans, span)
		single := q
		single.Step = 0
		results = append(results, m.results(single, facts, span, finest)...)
	}
	return spans, results
}

// results computes the results of one group, by node and by step.
func (m *tierModel) results(q window.Query, facts []modelDelta, span window.Span, finest func(int64) int) []window.Result {
	type key struct {
		node string
		from int64
	}
	sketches, spans, nodes := map[key]*sketch.Sketch{}, map[key]window.Span{}, map[key]map[string]bool{}
	for _, f := range facts {
		if span.Empty() || !span.Contains(f.start) {
			continue
		}
		at := m.interval(f.start, q, span, finest)
		k := key{window.AllNodes, at.From}
		if q.ByNode {
			k.node = f.node
		}
		if sketches[k] == nil {
			sketches[k], spans[k], nodes[k] = sketch.New(testPrecision), at, map[string]bool{}
		}
		sketches[k].Merge(f.sketch())
		nodes[k][f.node] = true
	}
	var results []window.Result
	for k, s := range sketches {
		r := window.Result{Node: k.node, Span: spans[k], Nodes: len(nodes[k])}
		q.Describe(&r, s)
		if q.Weighs() {
			fillWeightedResult(q, &r, facts)
		} else if s.Layered() {
			acc := sketch.NewAccumulator(testPrecision)
			acc.Merge(s)
			r.Explain(acc, testPrecision)
		}
		results = append(results, r)
	}
	slices.SortFunc(results, func(x, y window.Result) int {
		if c := strings.Compare(x.Node, y.Node); c != 0 {
			return c
		}
		return int(x.Span.From - y.Span.From)
	})
	return results
}

// genTierMetric draws metrics to write, and genSelector draws selectors to query.
var (
	genTierMetric = rapid.SampledFrom([]string{
		"m", "m", "m", "m", "n", "n", "n", `m{a="1"}`, `m{a="1",b="x"}`, `m{a="2",b="x"}`, `m{a="2",b="y"}`,
		`m{__res_job="x"}`, `m{__res_job="x",__res_unit="s"}`, `m{__res_job="y",__res_unit="ms"}`, `m{__res_job="y",a="1"}`,
	})
	genSelector = rapid.SampledFrom([]string{
		"m{only}", "m{only}", "m{only}", "m", "n{only}", "n", "n", "n", "o{only}", `m{a="1",only}`, "m{*}", `m{a="1",*}`, `m{a=~".+"}`, `m{a!="1",b=~"x|y"}`, `m{b!~"x"}`, `m{a="3",*}`, "o{*}", "n{*}",
		`m{job="x",only}`, `m{a="1",job="y",only}`, `m{job!="x"}`, `m{__res_job="",only}`,
	})
)

// addShapeStats adds every kind of statistic about the distribution's shape to a query.
func addShapeStats(t *rapid.T, q *window.Query) {
	x, y := sketch.Int(rapid.Int64Range(-1000, 100_000).Draw(t, "x")), sketch.Int(200_000)
	q.Counts = []window.Range{window.AtMost(x.Real()), window.Below(x.Real()), {From: x.Real(), To: y.Real(), OpenTo: true}}
	q.Stats = []window.Stat{{Kind: window.Sum}, {Kind: window.Mean}, {Kind: window.Trimmed, From: 1, To: sketch.Whole}, {Kind: window.InterquartileRange}}
	q.Method = rapid.SampledFrom([]window.Method{window.Linear, window.NearestRank}).Draw(t, "method")
	if q.Bins = rapid.SampledFrom([]int{0, 2, 20}).Draw(t, "bins"); q.Bins == 0 {
		q.Edges = []sketch.Number{x, y}
	}
}

// rows returns the logical content: each time in the finest tier that keeps it.
func (m *tierModel) rows() map[string][]byte {
	merged := make(map[string]*sketch.Sketch)
	for _, f := range m.facts {
		for _, fleet := range []bool{false, true} {
			cutoffs := m.cutoffs(fleet)
			if f.start < cutoffs[len(cutoffs)-1] {
				continue
			}
			b := m.tiers[m.finest(f.metric, fleet)(f.start)].Width.Bucket(f.start)
			node := f.node
			if fleet {
				node = window.AllNodes
			}
			id := describeRow(f.metric, node, b)
			if merged[id] == nil {
				merged[id] = sketch.New(testPrecision)
			}
			merged[id].Merge(f.sketch())
		}
	}
	rows := make(map[string][]byte)
	for id, s := range merged {
		rows[id], _ = s.MarshalBinary() // never fails
	}
	return rows
}
