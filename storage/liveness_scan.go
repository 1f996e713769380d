package storage

import (
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A lister finds the live series of some metrics without reading the rows of other metrics or of
// replaced nodes. The in-memory catalogue selects candidate rows, using the live extent of each
// metric, its nodes, and the time bounds of those nodes. All of these only grow, so they cover
// everything in the snapshot. The snapshot's rows then give the exact result.

// liveSpan returns the part of the filter's span for which liveness records are retained.
func (l *lister) liveSpan() window.Span {
	return window.Span{From: max(l.filter.Span.From, l.visibleState.livenessStamp().cutoff), To: l.filter.Span.To}
}

// eventIndex chains the liveness events of a view by metric, in log order. Events are numbered
// from 1 through both heads, and 0 ends a chain.
type eventIndex struct {
	logs  [2]livenessLog
	first []uint32 // first event of each metric, indexed by metric number
	next  []uint32 // next event of the same metric, indexed by event number
}

func newEventIndex(v *view) *eventIndex {
	x := &eventIndex{logs: [2]livenessLog{v.heads[0].liveness, v.heads[1].liveness}}
	n := uint32(len(x.logs[0].events) + len(x.logs[1].events))
	if n == 0 {
		return x
	}
	x.first, x.next = make([]uint32, len(v.metrics)), make([]uint32, n+1)
	for _, log := range slices.Backward(x.logs[:]) {
		for i := len(log.events) - 1; i >= 0; i, n = i-1, n-1 {
			first := &x.first[log.events[i].key.Metric]
			x.next[n], *first = *first, n
		}
	}
	return x
}

// firstOf returns the number of the first event of a metric.
func (x *eventIndex) firstOf(m *metric) uint32 {
	if int(m.number) >= len(x.first) {
		return 0
	}
	return x.first[m.number]
}

// event returns an event and the stamps of its log.
func (x *eventIndex) event(n uint32) (*livenessEvent, []livenessStamp) {
	log, i := &x.logs[0], int(n-1)
	if i >= len(log.events) {
		log, i = &x.logs[1], i-len(log.events)
	}
	return &log.events[i], log.stamps
}

// groupPlan lists the rows and events that a liveness scan reads for one group of 64 nodes.
type groupPlan struct {
	metrics []uint32 // metrics whose rows are read, ascending
	events  []uint32 // event numbers, sorted by metric and then in log order
}

// scanPlan holds the plans by node group. The zero value is empty.
type scanPlan map[uint32]*groupPlan

// add plans to read the row of a metric. Metrics must be added in ascending order.
func (p *scanPlan) add(group, metric uint32) {
	if *p == nil {
		*p = make(scanPlan)
	}
	g := (*p)[group]
	if g == nil {
		g = new(groupPlan)
		(*p)[group] = g
	}
	if n := len(g.metrics); n == 0 || g.metrics[n-1] != metric {
		g.metrics = appendDoubling(g.metrics, metric)
	}
}

// mayBeLive is false only if the live extent of a metric rules it out. DB.mu is held.
func (l *lister) mayBeLive(m *metric) bool { return m.liveExtent.Overlaps(l.liveSpan()) }

// planRows returns the rows in which the metrics may have a live series of a wanted node.
func (l *lister) planRows(metrics []*metric) scanPlan {
	var plan scanPlan
	wanted := l.wantedNodes()
	for chunk := range slices.Chunk(metrics, contextCheckInterval) {
		l.db.mu.RLock()
		// In a listing, the remaining wanted nodes often belong to other metric names.
		withValues := len(chunk) == 1 || chunk[0].family.nodes.intersects(wanted)
		for _, m := range chunk {
			if !l.mayBeLive(m) {
				continue
			}
			if withValues {
				l.planNodesWithValues(&plan, m)
			}
			l.planOtherNodes(&plan, m)
		}
		l.db.mu.RUnlock()
	}
	return plan
}

// planNodesWithValues adds a metric's rows to the plan, for the wanted nodes that had values. DB.mu
// is held.
func (l *lister) planNodesWithValues(plan *scanPlan, m *metric) {
	last := ^uint32(0)
	for node := range m.seenNodes.intersection(l.wantedNodeSet) {
		if group := node / rows.GroupSize; group != last {
			last = group
			plan.add(group, m.number)
		}
	}
}

// planOtherNodes adds a metric's rows to the plan, for the wanted nodes that were only reported,
// quarantined or deleted. DB.mu is held.
func (l *lister) planOtherNodes(plan *scanPlan, m *metric) {
	if m.activity.valuelessSeries > 0 {
		for group, g := range m.activity.groups {
			if g.present&l.wantedNodeSet.Word(group) != 0 {
				plan.add(group, m.number)
			}
		}
	}
	for group := range m.otherGroups.intersection(&l.wantedGroups) {
		if l.wantedNodeSet.Word(group) != 0 {
			plan.add(group, m.number)
		}
	}
}

// planEvents adds the events of the heads that concern wanted nodes to a plan.
func (l *lister) planEvents(plan scanPlan, metrics []*metric) {
	if l.events == nil {
		l.events = newEventIndex(l.view)
	}
	var g *groupPlan
	var slots uint64
	group := ^uint32(0)
	for _, m := range metrics {
		for n := l.events.firstOf(m); n != 0; n = l.events.next[n] {
			e, _ := l.events.event(n)
			if e.key.Group != group {
				group = e.key.Group
				g, slots = plan[group], l.wantedNodeSet.Word(group)
			}
			if g != nil && (e.delete || slots&(1<<e.slot) != 0) {
				g.events = appendDoubling(g.events, n)
			}
		}
	}
}

// eachLiveSeries calls fn for each series of the metrics and the wanted nodes that was live in
// the filter's span, outside quarantines. The metrics must have one name and ascend by number.
// The spans ascend, are clipped, and are valid until fn returns. fn may remove wanted nodes.
func (l *lister) eachLiveSeries(metrics []*metric, fn func(m *metric, node uint32, spans []window.Span) error) error {
	plan := l.planRows(metrics)
	if len(plan) == 0 {
		return nil
	}
	l.planEvents(plan, metrics)
	within, base := l.liveSpan(), l.cluster.Tiers.Base()
	var spans []window.Span
	visit := func(k rows.LivenessKey, row *rows.LivenessRow) error {
		m := l.metrics[k.Metric]
		rules := l.rulesOf(m)
		for slot := range rows.Slots(row.Present & l.wantedNodeSet.Word(k.Group)) {
			spans = spans[:0]
			for i, s := range row.Series[slot].Spans {
				live := liveTime(s, base)
				if since := l.filter.PendingSince; since != 0 && s.Last >= since && s.Signal != rows.SignalEnd && i == len(row.Series[slot].Spans)-1 {
					live.To = s.Last + int64(base) + maxLiveGapSeconds
				}
				spans = addSpan(spans, live.Intersect(within))
			}
			node := k.Group*rows.GroupSize + uint32(slot)
			if len(spans) == 0 || !l.wants(node) {
				continue
			}
			if live := l.outsideQuarantine(rules, node, spans); len(live) > 0 {
				if err := fn(m, node, live); err != nil {
					return err
				}
			}
		}
		return l.countStep()
	}
	for _, group := range slices.Sorted(maps.Keys(plan)) {
		if err := l.scanGroup(group, plan[group], visit); err != nil {
			return err
		}
	}
	return nil
}

// scanGroup calls visit for the planned rows of a node group, with their events applied. Only the
// series of wanted nodes are accurate, and they may include expired spans.
func (l *lister) scanGroup(group uint32, plan *groupPlan, visit func(rows.LivenessKey, *rows.LivenessRow) error) error {
	if l.fold == nil {
		l.fold = &livenessFold{base: l.cluster.Tiers.Base()}
	}
	events, rest := plan.events, plan.metrics
	finishRow := func() error {
		k := rows.LivenessKey{Group: group, Metric: rest[0]}
		for rest = rest[1:]; len(events) > 0; events = events[1:] {
			e, stamps := l.events.event(events[0])
			if e.key.Metric > k.Metric {
				break
			}
			if e.key == k {
				l.fold.applyEvent(e, stamps)
			}
		}
		if l.fold.Present == 0 {
			return nil
		}
		return visit(k, &l.fold.LivenessRow)
	}
	finishUnstored := func(before uint32) (err error) {
		for err == nil && len(rest) > 0 && rest[0] < before {
			l.fold.Present = 0
			err = finishRow()
		}
		return err
	}
	cursor, err := l.livenessCursor()
	if cursor != nil {
		err = seekLiveness(cursor, group, plan.metrics, func(k rows.LivenessKey, key, value []byte) error {
			if err := finishUnstored(k.Metric); err != nil {
				return err
			}
			if err := l.fold.load(key, value); err != nil {
				return err
			}
			return finishRow()
		})
	}
	if err != nil {
		return err
	}
	return finishUnstored(rows.FirstTotal)
}

// rulesOf returns the active quarantine rules of a metric, in log order.
func (l *lister) rulesOf(m *metric) []compiledRule {
	if len(l.visibleState.quarantineRules) == 0 {
		return nil
	}
	if l.quarantineRouter == nil {
		l.quarantineRouter = l.visibleState.quarantineRules.compile()
	}
	if w := l.quarantineRouter.rulesFor(m.name, l.cluster.Format); w != nil {
		return w.rules
	}
	return nil
}

// outsideQuarantine returns the parts of spans in which the node is not quarantined. It does not
// modify spans, but may return the same slice.
func (l *lister) outsideQuarantine(rules []compiledRule, node uint32, spans []window.Span) []window.Span {
	live := spans
	for i := range rules {
		r := &rules[i]
		if !r.nodes.Match(l.nodes.id(node)) {
			continue
		}
		var next []window.Span
		for _, s := range live {
			next = addSpan(next, window.Span{From: s.From, To: min(s.To, r.span.From)})
			next = addSpan(next, window.Span{From: max(s.From, r.span.To), To: s.To})
		}
		if r.release {
			for _, s := range spans {
				next = addSpan(next, s.Intersect(r.span))
			}
		}
		live = next
	}
	return live
}

// addSpan merges s, which may be empty, into a list of ascending, non-adjacent spans, in place.
func addSpan(spans []window.Span, s window.Span) []window.Span {
	n := len(spans)
	switch {
	case s.From >= s.To:
		return spans
	case n == 0 || spans[n-1].To < s.From:
		return append(spans, s)
	case spans[n-1].From <= s.From:
		spans[n-1].To = max(spans[n-1].To, s.To)
		return spans
	}
	from, _ := slices.BinarySearchFunc(spans, s.From, func(o window.Span, t int64) int { return cmp.Compare(o.To, t) })
	to := from
	for ; to < n && spans[to].From <= s.To; to++ {
		s = enclosingSpan(s, spans[to])
	}
	return slices.Replace(spans, from, to, s)
}
