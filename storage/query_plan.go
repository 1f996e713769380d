package storage

import (
	"context"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// checkEvery is how many rows are read between two looks at the context.
const checkEvery = 256

// search answers one query from one view.
type search struct {
	*view
	ctx       context.Context
	query     window.Query
	fleet     bool // asks for all nodes together
	countOnly bool // reads only the headers of sketches
	brief     bool // the completeness has only the numbers and names of nodes
	maxRows   int  // 0 for any number
	matcher   window.NodeMatcher
	listed    []uint32         // the chosen nodes, ascending, if the query names each
	listedSet *rows.NodeSet    // the same; nil if it does not
	tested    rows.NodeSet     // nodes that have been matched
	matched   rows.NodeSet     // those of them that are chosen
	passes    []pass           // of a query with a range
	coarsened []rows.Coarsened // of all metrics asked about
	coarse    coarseList
	held      *packedNodes
	supply    *supply        // nil for an answer that is held
	explicit  *windowsSearch // nil except in QueryWindows

	group   *group        // at hand
	*target               // at hand
	covered window.Span   // whole buckets of what is kept of the window
	span    window.Span   // at hand: the covered one, or the window of a step
	step    time.Duration // of the span at hand
	runs    []window.Run  // cover of the span

	completeness *window.Completeness
	units        []string // that meet in a group

	results []window.Result
	merged  int          // rows
	at      window.Span  // of the result at hand
	nodeSet rows.NodeSet // of the result at hand, or of the part of windows that is read
	points  int          // so far, of one node or all together
	rows    int          // read so far
}

// target is one metric or total of the question, as the view has it.
type target struct {
	metric *metric
	like   *metric        // whose labels and unit it has: itself, or a member of a total
	row    rows.MetricRow // the metric's in the file
	cells  []bucketView   // of the head, by start
}

// target returns a metric as the view has it.
func (v *view) target(m *metric) (*target, error) {
	row, err := v.fileRow(m)
	return &target{m, m, row, v.cells(m.number)}, err
}

// hasValues reports whether the metric has a value that was not deleted, at any time.
func (t *target) hasValues() bool { return t.row.Count > 0 || len(t.cells) > 0 }

// endsBefore reports whether all values in the view are older than a time.
func (t *target) endsBefore(at int64) bool {
	return (t.row.Count == 0 || t.row.Last < at) && cellsBefore(t.cells, at) == len(t.cells)
}

// look turns to a metric.
func (s *search) look(m *metric) error {
	var err error
	if s.target, err = s.view.target(m); err == nil {
		s.coarsened = s.row.Coarsened
	}
	return err
}

// kept returns from when on there are rows of the kind that is asked for.
func (s *search) kept() []int64 { return s.shown.kept.of(s.fleet) }

// narrow turns all time into the span of the buckets in which the metrics, or the
// chosen nodes of them, ever had a value, as far as they are kept.
func (s *search) narrow() error {
	var all rows.Counters
	retained := s.shown.retained(s.fleet)
	for _, m := range s.selectIn(retained, s.listedSet) {
		t, err := s.view.target(m)
		if err == nil {
			err = s.tick()
		}
		if err != nil {
			return err
		}
		if t.endsBefore(retained.From) {
			continue // or the span of the answer would depend on the extent in memory
		}
		if err := s.extent(t, &all); err != nil {
			return err
		}
	}
	s.span = window.Span{}
	if all.Count > 0 {
		s.span = s.resolution().outward(all.Span(s.cluster.Tiers.Base()))
	}
	return nil
}

// plan sets s.runs to the cover of the span.
func (s *search) plan() { s.runs = s.appendCover(nil) }

// appendCover appends the cover of the span to runs that lie before it. Where the step is
// no multiple of a tier's width, its buckets serve only times that no finer tier is kept for.
func (s *search) appendCover(runs []window.Run) []window.Run {
	if s.span.Empty() {
		return runs
	}
	tiers, steps := s.cluster.Tiers, s.query.Steps(nil)
	for _, c := range s.resolution().cut(s.span) {
		rolledUp := slices.Clone(s.file.rolledUp)
		for i := c.low + 1; i < len(rolledUp); i++ {
			if s.step != 0 && !steps.Fit(tiers[i].Width, s.span) {
				rolledUp[i] = min(rolledUp[i], s.kept()[i-1])
			}
		}
		for _, r := range tiers.CoverKept(c.span, rolledUp, c.above(s.file.dropped(s.fleet))) {
			if n := len(runs); n > 0 && runs[n-1].Width == r.Width && runs[n-1].Span.To == r.Span.From {
				runs[n-1].Span.To = r.Span.To
			} else {
				runs = append(runs, r)
			}
		}
	}
	return runs
}

// resolution returns which tier shows which time of the metrics: coarsened spans are
// in the fleet's rows alone.
func (s *search) resolution() *resolution {
	all := &resolution{tiers: s.cluster.Tiers, kept: s.kept(), coarse: s.coarse}
	if s.fleet {
		all.coarsened = s.coarsened
	}
	return all
}

// tick counts a row, and looks at the context now and then.
func (s *search) tick() error {
	if s.rows++; s.maxRows > 0 && s.rows > s.maxRows {
		return tooManyRows(s.maxRows)
	}
	if s.rows%checkEvery == 0 {
		return s.alive(s.ctx)
	}
	return nil
}

// interval returns the times that share a result with t: its step. A step that
// begins or ends inside a bucket of the finest tier that is kept there, or of coarse
// values, is joined with its neighbour: what the bucket holds cannot be told apart.
func (s *search) interval(t int64) window.Span {
	if s.step == 0 {
		return s.span
	}
	resolution := s.resolution()
	steps := s.query.Steps(resolution.inside)
	at := steps.At(t)
	for at.From > s.span.From && resolution.inside(at.From) {
		at.From = steps.At(at.From - 1).From
	}
	for at.To < s.span.To && resolution.inside(at.To) {
		at.To = steps.At(at.To).To
	}
	return at.Intersect(s.span)
}

// result makes a result of what an accumulator holds.
func (s *search) result(acc *sketch.Accumulator, p *pendingResult) window.Result {
	r := window.Result{Labels: s.group.labels, Node: p.node, Span: p.at, Nodes: p.nodes}
	if r.Count = acc.Count(); r.Count > 0 && !s.countOnly {
		s.query.Describe(&r, acc)
		r.Explain(acc, s.cluster.Precision)
	}
	return r
}

// countPoint bounds the points of all time, which the check of the query could
// not know.
func (s *search) countPoint() error {
	if s.points++; s.step > 0 && s.points > window.MaxPoints {
		return tooMuch("step", window.MaxPoints, "points")
	}
	return nil
}

// damaged names a row of the file.
func (v *view) damaged(m *metric, table string, node string, b window.Bucket, err error) error {
	return damagedAt(table, rowName(m.name, node, b), err)
}

// quarantines returns how many of them may leave values out of an answer over a
// span.
func (s *search) quarantines(span window.Span) (n int) {
	if s.query.Quarantined {
		return 0
	}
	if span.Empty() {
		span = s.query.Span
	}
	if s.query.Span.IsAll() {
		span = everything // what is aside may be older or newer than what is left
	}
	asked := Quarantine{Deletion: Deletion{Nodes: s.query.Nodes, Span: span}}
	for i := range s.shown.rulings {
		r := &s.shown.rulings[i]
		if !r.Release && window.Metric(r.Metric).Name() == s.chosen.sel.Name() && r.mayMeet(&asked) && s.hides(r, s.shown.rulings[i+1:], &asked) {
			n++
		}
	}
	return n
}

// hides reports whether a quarantine is about a metric of the query that no later release
// has excepted for the nodes and time that are asked for.
func (s *search) hides(r *Ruling, later rulings, asked *Quarantine) bool {
	texts := []window.Metric{window.Metric(r.Metric)}
	if s.cluster.Format >= ClusterFormat2 {
		s.db.mu.RLock()
		for _, m := range s.names.variantsAndShadows(texts[0]) {
			if m.number < s.shown.metrics {
				texts = append(texts, m.text())
			}
		}
		s.db.mu.RUnlock()
	}
	if len(texts) > 1 {
		texts = texts[1:] // the text itself stands in only for metrics that are yet to come
	}
	texts = slices.DeleteFunc(texts, func(m window.Metric) bool { return !s.chosen.sel.Match(m) })
	for i := range later {
		if o := &later[i]; s.cluster.Format >= ClusterFormat2 && o.Release && o.inForce() && o.Metric != r.Metric && o.covers(asked) {
			texts = slices.DeleteFunc(texts, selectorOf(window.Metric(o.Metric)).Match)
		}
	}
	return len(texts) > 0
}
