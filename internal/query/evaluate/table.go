package evaluate

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// ErrNeedsSketches means that a row cannot be added to a Table.
var ErrNeedsSketches = errors.New("the rows must be merged as sketches")

// Table computes the Numbers of one group of series at a time. If only counts are asked for, or if all
// rows have only explicit buckets, it adds up the rows of each subwindow as vectors. They may then
// arrive in any order. Otherwise it takes the results of an Evaluation.
type Table struct {
	*Evaluator
	Sweeps [2]Sweep // the caller passes the rows of a group to both

	windows    []window.Span
	subwindows []window.Span // as in windowPass
	slots      [][2]int      // the range of subwindows in each window

	overlaps [][2]int // pairs of a subwindow, and a later one that is read with it

	// If isPlain is set, the query has only linear quantiles, sums, and counts up to these edges.
	isPlain bool
	edges   []float64

	series      []Series
	vectors     []sketch.Vectors // of each series
	sizeBytes   int              // of all vectors
	buffer      Series
	resolutions []sketch.Resolution   // of the latest window, if its interval is wide
	indexes     map[window.Span]int32 // of the windows; nil until needed
}

// NewTable returns the table for distinct windows of whole buckets, which may be in any order.
func (e *Evaluator) NewTable(windows []window.Span) *Table {
	t, q := &Table{Evaluator: e, windows: windows}, &e.query
	t.subwindows, t.slots = divideWindows(windows)
	t.planSweeps()
	t.isPlain = len(q.Edges) == 0 && q.Method == window.Linear && !e.numbers.Extremes
	for _, c := range q.Counts {
		edge, err := sketch.Float(c.To.Float64())
		t.edges, t.isPlain = append(t.edges, edge.Float64()), t.isPlain && err == nil && c == window.AtMost(edge.Real())
	}
	for _, s := range q.Stats {
		t.isPlain = t.isPlain && s.Kind == window.Sum && e.numbers.Bound == Estimate
	}
	return t
}

// Sweep receives the rows of ascending, disjoint spans. No row may straddle the end of a span.
type Sweep struct {
	Spans []window.Span

	table  *Table
	slots  []int // the subwindow of each span
	latest int   // the span of the latest row
}

// planSweeps divides the subwindows among the sweeps. Grafana's windows are a little longer than their
// step, and so start off the grid of wide buckets. The first sweep then reads whole steps, and the second
// their short ends, which are subtracted:
//
//	windows     [-----------)
//	                     [-----------)
//	subwindows  [--------|--|--------)
//	first sweep [-----------|--------)
//	second               [--)
//
// No window ends within a span of the first sweep, so the extremes of all windows stay right.
func (t *Table) planSweeps() {
	endsWindow := make([]bool, len(t.subwindows))
	for _, s := range t.slots {
		endsWindow[s[1]-1] = true
	}
	whole, rest := &t.Sweeps[0], &t.Sweeps[1]
	*whole = Sweep{table: t, Spans: make([]window.Span, 0, len(endsWindow)), slots: make([]int, 0, len(endsWindow))}
	rest.table = t
	for i, last := 0, 0; i < len(t.subwindows); i++ {
		for last < i || !endsWindow[last] {
			last++
		}
		span, first := t.subwindows[i], i
		if end := t.subwindows[last].To; end-span.To < span.Seconds() {
			for span.To = end; i < last; i++ {
				rest.Spans, rest.slots = append(rest.Spans, t.subwindows[i+1]), append(rest.slots, i+1)
				t.overlaps = append(t.overlaps, [2]int{first, i + 1})
			}
		}
		whole.Spans, whole.slots = append(whole.Spans, span), append(whole.slots, first)
	}
}

// Begin empties the table for the next group. Its arguments are those of Evaluator.Start.
func (t *Table) Begin(labels []window.Label, nodes []string) error {
	t.series = t.series[:0]
	if !t.query.ByNode {
		nodes = []string{window.AllNodes}
	}
	t.vectors, t.sizeBytes = append(t.vectors, make([]sketch.Vectors, max(0, len(nodes)-len(t.vectors)))...), 0
	for i, node := range nodes {
		t.series = append(t.series, Series{Labels: labels, Node: node, Spans: t.windows})
		t.vectors[i].Reset(len(t.subwindows), t.merger.precision, t.merger.countsOnly)
		t.sizeBytes += t.vectors[i].SizeBytes()
	}
	return t.merger.memory.Need(querymem.Sketches, 1, t.sizeBytes)
}

// Add receives a row, as Sink.Add does. After ErrNeedsSketches, the caller must begin the group again,
// and use TakeResults.
func (s *Sweep) Add(node int, r Row) error {
	if !s.table.query.ByNode {
		node = 0
	}
	v := &s.table.vectors[node]
	return s.table.checkAdded(v, v.SizeBytes(), v.Add(s.slotOf(r.Bucket.Start), r.Sketch))
}

// AddSplit is Add for a row of the only series.
func (s *Sweep) AddSplit(start int64, split *sketch.Split) error {
	v := &s.table.vectors[0]
	return s.table.checkAdded(v, v.SizeBytes(), v.AddSplit(s.slotOf(start), split))
}

// AddPresence is Add for Numbers.OnlyPresence. The row needs no sketch.
func (s *Sweep) AddPresence(node int, r Row) error {
	v := &s.table.vectors[node]
	return s.table.checkAdded(v, v.SizeBytes(), v.AddSplit(s.slotOf(r.Bucket.Start), &oneValue))
}

var oneValue = sketch.Split{Counts: []uint64{1}}

func (t *Table) checkAdded(v *sketch.Vectors, bytesBefore int, ok bool) error {
	if !ok {
		return ErrNeedsSketches
	}
	if growth := v.SizeBytes() - bytesBefore; growth > 0 {
		t.sizeBytes += growth
		return t.merger.memory.Need(querymem.Sketches, 1, t.sizeBytes)
	}
	return nil
}

func (s *Sweep) slotOf(start int64) int {
	s.latest = spanset.Find(s.Spans, start, s.latest)
	return s.slots[s.latest]
}

// TakeResults moves the results of a finished Evaluation of the group into the table.
func (t *Table) TakeResults() {
	if t.indexes == nil {
		t.indexes = make(map[window.Span]int32, len(t.windows))
		for i, w := range t.windows {
			t.indexes[w] = int32(i)
		}
	}
	byNode := make(map[string]*Series, len(t.series))
	for i := range t.series {
		byNode[t.series[i].Node] = &t.series[i]
	}
	for i := range t.Results {
		r := &t.Results[i]
		s := byNode[r.Node]
		s.Windows, s.Values = append(s.Windows, t.indexes[r.Span]), t.numbers.Append(s.Values, r)
		t.observe(r.Resolutions)
	}
	t.Results = t.Results[:0]
}

// Finish passes the series of the group to send.
func (t *Table) Finish(send func(Series) error) error {
	for i, s := range t.series {
		b := &t.buffer
		b.Labels, b.Node = s.Labels, s.Node
		b.OpenBuckets = t.openBuckets.take(s.Node)
		if err := t.computeWindows(b, &t.vectors[i]); err != nil {
			return err
		}

		s.OpenBuckets = b.OpenBuckets
		s.Windows = append(s.Windows, b.Windows...)
		s.Values = append(s.Values, b.Values...)
		if len(s.Windows) > 0 {
			if err := send(s); err != nil {
				return err
			}
		}
	}
	return nil
}

// computeWindows replaces the numbers of s by those of v.
func (t *Table) computeWindows(s *Series, v *sketch.Vectors) error {
	for _, o := range t.overlaps {
		v.Subtract(o[0], o[1])
	}
	s.Windows, s.Values = s.Windows[:0], s.Values[:0]
	// A window has the same values as the previous one if the running totals at both ends are equal.
	var previous [2]uint64
	first, end := v.Used()
	for k, slots := range t.slots {
		if slots[1] <= first || slots[0] >= end {
			continue
		}
		switch totals := [2]uint64{v.Count(0, slots[0]), v.Count(0, slots[1])}; {
		case totals[0] == totals[1]:
			continue
		case t.partials != nil:
			p := Partial{Labels: s.Labels, Node: s.Node, Span: t.windows[k], Count: v.Select(slots[0], slots[1])}
			if err := t.exportSelected(p, v); err != nil {
				return err
			}
		case totals == previous:
			s.Values = append(s.Values, s.Values[len(s.Values)-len(s.Values)/len(s.Windows):]...)
		default:
			s.Values = t.appendSelected(s.Values, &s.OpenBuckets, v, v.Select(slots[0], slots[1]))
			previous = totals
		}
		t.observe(t.resolutions)
		if s.Windows = append(s.Windows, int32(k)); len(s.Windows)%abortCheckInterval == 0 {
			if err := t.merger.source.Aborted(); err != nil {
				return err
			}
		}
	}
	return nil
}

// appendSelected appends the columns of the values that v has selected, and records their open buckets.
func (t *Table) appendSelected(values []float64, open *OpenBuckets, v *sketch.Vectors, count uint64) []float64 {
	plain, ok := append(values, float64(count)), t.isPlain
	t.resolutions = t.resolutions[:0]
	for i := 0; ok && i < len(t.query.Quantiles); i++ {
		var e sketch.Estimate
		if e, ok = v.Quantile(t.query.Quantiles[i]); window.IsWide(e, t.merger.precision) {
			t.resolutions = append(t.resolutions[:0], sketch.Resolution{Explicit: true, Count: count})
		}
		if t.numbers.isOnExcludedEdge(&e) {
			atMostEdge, isEdge := v.AtMost(e.Lower.Float64())
			e.AboveLower = isEdge && atMostEdge <= lowerNeighbour(count, t.query.Quantiles[i])
		}
		plain = append(plain, t.numbers.pickQuantile(&e))
	}
	for i := 0; ok && i < len(t.edges); i++ {
		count, ok = v.AtMost(t.edges[i])
		plain = append(plain, float64(count))
	}
	for i := 0; ok && i < len(t.query.Stats); i++ {
		var sum float64
		sum, ok = v.Sum()
		plain = append(plain, sum)
	}
	if ok {
		// v gives no quantile of values without edges, and no count that cuts a bucket.
		open.hasEdges = true
		return plain
	}
	var r window.Result
	acc := t.merger.workers[0].acc
	v.MergeInto(acc)
	t.describe(&r, acc)
	open.add(acc)
	acc.Reset(t.merger.precision)
	t.resolutions = r.Resolutions
	return t.numbers.Append(values, &r)
}
