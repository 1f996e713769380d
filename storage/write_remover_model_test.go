package storage

import (
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/query/federation"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// removalModel holds the lasting effects of deletes and quarantines on a tierModel. Deleted deltas
// are simply removed from the model.
type removalModel struct {
	coarsened map[string]map[int64]int  // metric -> base bucket -> finest tier with fleet rows
	lists     map[string]*modelCounters // counters, keyed by metric or by metric/node
	removed   []modelDelta              // deleted or moved to another metric
	rules     []Quarantine              // in log order
}

// modelCounters holds the counters of a metric or series.
type modelCounters struct {
	count, buckets uint64
	have           map[int64]bool // counted base buckets that still have a fleet row
}

func (m *tierModel) finest(metric string, fleet bool) func(int64) int {
	cutoffs := m.cutoffs(fleet)
	return func(t int64) int {
		tier := len(cutoffs) - 1
		for i := range cutoffs {
			if t >= cutoffs[i] {
				tier = i
				break
			}
		}
		if fleet {
			tier = max(tier, m.coarsened[metric][window.TenSeconds.Floor(t)])
		}
		return tier
	}
}

func (m *tierModel) outward(s window.Span, cutoffs []int64, finest func(int64) int) window.Span {
	out := m.tiers.Kept(s, cutoffs)
	if out.Empty() {
		return out
	}
	from := max(s.From, cutoffs[len(cutoffs)-1])
	return window.Span{From: m.tiers[finest(from)].Width.Floor(from), To: m.tiers[finest(s.To)].Width.Ceil(s.To)}
}

// addToCounters adds a newly applied delta to the counters.
func (m *tierModel) addToCounters(f modelDelta) {
	if m.lists == nil {
		m.lists = make(map[string]*modelCounters)
	}
	for _, id := range []string{f.metric, f.metric + "/" + f.node} {
		l := m.lists[id]
		if l == nil {
			l = &modelCounters{have: make(map[int64]bool)}
			m.lists[id] = l
		}
		l.count += uint64(len(f.values))
		if m.hasBaseRow(f.metric, f.start) && !l.have[f.start] {
			l.have[f.start] = true
			l.buckets++
		}
	}
}

// hasBaseRow reports whether a metric has a base fleet row at a time.
func (m *tierModel) hasBaseRow(metric string, start int64) bool {
	return start >= m.kept.fleetRows[0] && m.coarsened[metric][start] == 0
}

// delete removes deltas from the model, including quarantined ones, and returns the expected
// result.
func (m *tierModel) delete(d Deletion, span window.Span) Removed {
	removed := m.removeFromVariants(d, span, "", nil)
	removed.Aside = m.removeFromVariants(d, span, rows.ShadowMark, nil).Values
	if d.Whole() {
		m.rules = slices.DeleteFunc(m.rules, func(q Quarantine) bool { return q.Metric == d.Metric })
	}
	return removed
}

// affects reports whether a delete or a quarantine of a text applies to a metric.
func (m *tierModel) affects(text, metric string) bool {
	return text == metric || m.format >= ClusterFormat2 && parseSelector(window.Metric(text)).Match(window.Metric(metric))
}

// removeFromVariants calls removeDeltas for all metrics that d affects. from and into are the name
// prefixes of source and destination; into is nil for a delete.
func (m *tierModel) removeFromVariants(d Deletion, span window.Span, from string, into *string) (sum Removed) {
	match, _ := window.CompileNodes(d.Nodes)
	whole := into == nil && d.Whole()
	names, nodes := make(map[string]bool), make(map[string]bool)
	for _, f := range m.facts {
		if name, ok := strings.CutPrefix(f.metric, from); ok && m.affects(d.Metric, name) {
			names[name] = true
			if match.Match(f.node) && (whole || span.Contains(f.start)) {
				nodes[f.node] = true
			}
		}
	}
	for marked := range m.coarsened { // these metrics may have no deltas left
		if name, ok := strings.CutPrefix(marked, from); ok && m.affects(d.Metric, name) {
			names[name] = true
		}
	}
	for _, name := range slices.Sorted(maps.Keys(names)) { // the order affects m.facts, from which later steps draw
		one, target := d, ""
		one.Metric = from + name
		if into != nil {
			target = *into + name
		}
		removed := m.removeDeltas(one, span, whole, target)
		sum.Values, sum.Rows = sum.Values+removed.Values, sum.Rows+removed.Rows
	}
	sum.Nodes = len(nodes)
	return sum
}

// removeDeltas removes deltas from a metric, and moves them to the metric into unless that is
// empty.
func (m *tierModel) removeDeltas(d Deletion, span window.Span, whole bool, into string) (removed Removed) {
	match, _ := window.CompileNodes(d.Nodes)
	var deleted, left []modelDelta
	for _, f := range m.facts {
		if f.metric == d.Metric && match.Match(f.node) && (whole || span.Contains(f.start)) {
			deleted = append(deleted, f)
		} else {
			left = append(left, f)
		}
	}
	m.facts = left
	m.removed = append(m.removed, deleted...)
	finest, rows, nodes := m.finest(d.Metric, false), make(map[string]bool), make(map[string]bool)
	hulls := make(map[int]window.Span)
	for _, f := range deleted {
		removed.Values += uint64(len(f.values))
		nodes[f.node] = true
		if f.start < m.kept.nodeRows[len(m.tiers)-1] {
			continue // deleting a whole metric also removes its expired values
		}
		tier := finest(f.start)
		b := m.tiers[tier].Width.Bucket(f.start)
		rows[describeRow(f.metric, f.node, b)] = true
		hull, ok := hulls[tier]
		if !ok {
			hull = b.Span()
		}
		hulls[tier] = window.Span{From: min(hull.From, b.Start), To: max(hull.To, b.End())}
	}
	removed.Rows, removed.Nodes = uint64(len(rows)), len(nodes)
	m.subtractFromCounters(d, deleted, whole)
	if whole {
		delete(m.coarsened, d.Metric)
		return removed
	}
	for tier, hull := range hulls {
		if tier == 0 || hull.To <= m.kept.fleetRows[tier-1] {
			continue
		}
		isEmptied := m.format >= ClusterFormat11 && into == "" && m.lists[d.Metric] == nil
		if !match.All() && !isEmptied {
			m.coarsen(d.Metric, hull, tier)
		}
		if into != "" {
			m.coarsen(into, hull, tier)
		}
	}
	if into != "" {
		for _, f := range deleted {
			f.metric = into
			m.facts = append(m.facts, f)
			m.addToCounters(f)
		}
	}
	return removed
}

func (m *tierModel) coarsen(metric string, hull window.Span, tier int) {
	if m.coarsened == nil {
		m.coarsened = make(map[string]map[int64]int)
	}
	if m.coarsened[metric] == nil {
		m.coarsened[metric] = make(map[int64]int)
	}
	for t := hull.From; t < hull.To; t += 10 {
		m.coarsened[metric][t] = max(m.coarsened[metric][t], tier)
	}
}

// subtractFromCounters subtracts deleted deltas from the counters.
func (m *tierModel) subtractFromCounters(d Deletion, deleted []modelDelta, whole bool) {
	left := make(map[int64]bool) // base buckets in which the metric still has values
	for _, f := range m.facts {
		if f.metric == d.Metric {
			left[f.start] = true
		}
	}
	touched := make(map[string]bool)
	for _, f := range deleted {
		series := m.lists[f.metric+"/"+f.node]
		touched[f.metric], touched[f.metric+"/"+f.node] = true, true
		for _, l := range []*modelCounters{series, m.lists[f.metric]} {
			l.count -= uint64(len(f.values))
			if m.hasBaseRow(f.metric, f.start) && l.have[f.start] && (l == series || !left[f.start]) {
				delete(l.have, f.start)
				l.buckets--
			}
		}
	}
	for id := range touched {
		l := m.lists[id]
		l.buckets = min(l.buckets, l.count)
		if l.count == 0 || whole {
			delete(m.lists, id)
		}
	}
}

// remove applies a random delete, which sometimes matches nothing or must be rejected.
func (m *tierMachine) remove(mayWait bool) { m.applyDelete(m.drawDeletion(), mayWait) }

func (m *tierMachine) applyDelete(d Deletion, mayWait bool) {
	m.applyRemoval(&Entry{Kind: KindDelete, Deletion: &d}, &d, d.Whole(), mayWait, func(span window.Span) Removed {
		m.deleteSignals(d)
		removed := m.delete(d, span)
		if d.Whole() && m.format >= ClusterFormat2 && d.Metric != "n" {
			m.adoptRules()
		}
		return removed
	})
}

// adoptRules takes the quarantine rules from the DB. TestVariants_QuarantineRules covers which rules for other
// resource labels the delete of a whole metric ends.
func (m *tierMachine) adoptRules() {
	list, _ := m.db.Rulings()
	m.rules = nil
	for _, r := range list {
		if r.isActive() {
			m.rules = append(m.rules, r.Quarantine)
		}
	}
}

func (m *tierMachine) drawDeletion() Deletion {
	d := Deletion{
		Metric: rapid.SampledFrom([]string{"m", "m", "n", "unknown", `m{job="x"}`, `m{__res_unit=""}`, `m{a="1"}`}).Draw(m.t, "metric"),
		Nodes:  rapid.SampledFrom([][]string{{"a"}, {"a"}, {"b", "nobody"}, {"node-*"}, {"nobody"}, nil}).Draw(m.t, "nodes"),
		Span:   allTime,
	}
	now := m.clockMs / 1000
	if rapid.IntRange(0, 4).Draw(m.t, "bounded") > 0 {
		age := rapid.SampledFrom([]int64{100, 1000, 10_000, 300_000}).Draw(m.t, "age")
		d.Span.From = now - rapid.Int64Range(0, age).Draw(m.t, "from")
		d.Span.To = d.Span.From + rapid.Int64Range(1, age).Draw(m.t, "length")
		if rapid.IntRange(0, 3).Draw(m.t, "open") == 0 {
			d.Span.To = window.MaxTime
		}
	}
	aligned := m.tiers.Kept(d.Span, m.kept.nodeRows)
	if rapid.IntRange(0, 5).Draw(m.t, "aligned") > 0 && !aligned.Empty() && !d.Span.IsAll() {
		d.Span.From = aligned.From
		if d.Span.To != window.MaxTime {
			d.Span.To = aligned.To
		}
	}
	return d
}

// applyRemoval applies a delete or quarantine of d to the DB, and to the model unless its span must
// be rejected.
func (m *tierMachine) applyRemoval(e *Entry, d *Deletion, whole, mayWait bool, do func(window.Span) Removed) {
	e.InSteps = m.format >= ClusterFormat9 && rapid.IntRange(0, 3).Draw(m.t, "in steps") < 3
	m.index++
	e.Index, e.Term, e.ClockMs = m.index, 1, m.clockMs+rapid.Int64Range(0, 5000).Draw(m.t, "clock")
	m.entries = append(m.entries, e)
	m.advanceClock(e.ClockMs, false)
	out, err := m.db.Apply(e)
	if err != nil || len(out) != 1 || out[0].Removal == nil {
		m.t.Fatalf("Apply(%d): %v, %v", e.Index, out, err)
	}
	res := out[0].Removal
	aligned := m.tiers.Kept(d.Span, m.kept.nodeRows) // the retention cutoffs may have moved
	from, to := aligned.From, aligned.To
	if d.Span.From == window.MinTime {
		from = d.Span.From
	}
	if d.Span.To == window.MaxTime {
		to = d.Span.To
	}
	if rejected := !whole && (aligned.Empty() || from != d.Span.From || to != d.Span.To); rejected != res.Refused {
		m.t.Fatalf("entry about %v with nodes kept from %v: rejected = %v", d.Span, m.kept.nodeRows, res.Refused)
	}
	if res.Refused {
		return
	}
	want := do(window.Span{From: max(from, m.kept.nodeRows[len(m.tiers)-1]), To: to})
	isSameState := !e.InSteps || m.runSteps(mayWait)
	if !mayWait || !isSameState || rapid.Bool().Draw(m.t, "later") {
		return
	}
	got, err := res.Wait(context.Background())
	got.Lost = nil
	if err != nil || !reflect.DeepEqual(got, want) {
		m.t.Fatalf("entry about %v removed %+v (%v), want %+v", *d, got, err, want)
	}
}

func (m *tierMachine) checkLists() {
	ever := make(map[string]window.Span)
	for _, f := range m.facts {
		for _, id := range []string{f.metric, f.metric + "/" + f.node} {
			s, ok := ever[id]
			if !ok {
				s = window.Span{From: f.start, To: f.start}
			}
			ever[id] = window.Span{From: min(s.From, f.start), To: max(s.To, f.start)}
		}
	}
	got := make(map[string]bool)
	check := func(id, metric string, count, buckets uint64, span window.Span) {
		got[id] = true
		want := m.lists[id]
		if want == nil || want.count != count || want.buckets != buckets {
			m.t.Fatalf("%s is listed with %d values and %d buckets, want %+v", id, count, buckets, want)
		}
		finest, oldest := m.finest(metric, true), m.kept.fleetRows[len(m.tiers)-1]
		same := func(got, want int64) bool {
			w := m.tiers[finest(want)].Width
			return w.Floor(got) == w.Floor(want) || got < oldest && want < oldest
		}
		if !same(span.From, ever[id].From) || !same(span.To-10, ever[id].To) {
			m.t.Fatalf("%s is listed from %d to %d, want %v", id, span.From, span.To-10, ever[id])
		}
	}
	infos, _, err := m.db.Metrics(context.Background(), nil, Filter{})
	if err != nil {
		m.t.Fatalf("Metrics: %v", err)
	}
	for _, i := range infos {
		check(string(i.Metric), string(i.Metric), i.Count, i.Buckets, i.Span)
		m.checkNodes(i.Metric)
	}
	m.eachCounters(check)
	if len(got) != len(m.lists) {
		m.t.Fatalf("%d series and metrics have counters, want %v", len(got), slices.Sorted(maps.Keys(m.lists)))
	}
	for _, f := range m.facts {
		listed := slices.ContainsFunc(infos, func(i MetricInfo) bool { return string(i.Metric) == f.metric })
		if want := !strings.HasPrefix(f.metric, rows.ShadowMark) && !m.expired(f.metric, "", true); listed != want {
			m.t.Fatalf("%s is listed: %v, want %v", f.metric, listed, want)
		}
	}
}

// checkNodes compares the listing of nodes with the unexpired series of all variants.
func (m *tierMachine) checkNodes(metric window.Metric) {
	got, want := make(map[string]uint64), make(map[string]uint64)
	for _, f := range m.facts {
		if parseSelector(metric).Match(window.Metric(f.metric)) && !m.expired(f.metric, f.node, false) {
			want[f.node] += uint64(len(f.values))
		}
	}
	nodes, _, err := m.db.Nodes(context.Background(), metric.Only(), federation.Grid{})
	for _, n := range nodes {
		got[n.Node] = n.Count
	}
	if err != nil || len(nodes) != len(want) || !maps.Equal(got, want) {
		m.t.Fatalf("Nodes(%s) = %v, %v, want counts %v", metric, nodes, err, want)
	}
}
