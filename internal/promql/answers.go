package promql

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// atOnce is how many windows one question has. It leaves room for those that the store
	// adds where it widens the span of old data.
	atOnce = 5000

	// windowsEach is up to how many windows for each instant a question may have. They are
	// more than one where steps are no multiples of a bucket, or begin at an hour that is
	// none of theirs. With more, each instant is a question.
	windowsEach = 10

	// lookFor is the least time over which a node is missing: it may report once a minute.
	lookFor = 60
)

// group has a value for each instant of one combination of labels.
type group[T any] struct {
	labels []window.Label
	at     []T
}

// groupList turns results into the values of groups as they arrive. A result is many times
// larger than its value, so none is kept.
type groupList[T any] struct {
	value func(*window.Result) T
	none  T // for an instant without values

	groups   []group[T]
	byLabels map[string]int
}

// hold counts series that are kept, and refuses more than there is room for.
func (v *evaluation) hold(series int) error {
	if v.points += series * v.at.Len(); v.points > maxPoints {
		return bad("the expression takes more than %d points: take fewer series, by (..) inside sum, or a longer step", maxPoints)
	}
	return nil
}

// answers asks about the windows of all instants, with as few questions as possible. It returns
// the value of each result, and none for the instants without one.
func answers[T any](v *evaluation, m *merged, q window.Query, none T, value func(*window.Result) T) ([]group[T], error) {
	if m.nothing {
		return nil, nil
	}
	q.Metric, q.Nodes, q.Exclude = m.query.Metric, m.query.Nodes, m.query.Exclude
	for _, l := range m.labels {
		if l == m.node {
			q.ByNode = true
		} else {
			q.GroupBy = append(q.GroupBy, own(l))
		}
	}
	ends := v.ends(m)
	if len(ends) == 0 {
		return nil, nil
	}
	list := groupList[T]{value: value, none: none, byLabels: make(map[string]int)}
	var completeness *window.Completeness
	for i := 0; i < len(ends); {
		n, step := together(ends[i:])
		n += i
		q.Span = window.Span{From: max(window.MinTime, ends[i]-m.window), To: ends[i]}
		if q.Step, q.Range = 0, 0; ends[i] < ends[n-1] {
			q.Span = window.Span{From: ends[i] - step, To: ends[n-1]}
			q.Step, q.Range = time.Duration(step)*time.Second, time.Duration(m.window)*time.Second
		}
		err := v.stream(q, func(a window.Answer) error {
			v.noteAnswer(q, &a)
			completeness = a.Completeness
			return list.add(v, m, &a, ends, i, n)
		})
		if none, err := unknown(err); none || err != nil {
			return nil, err
		}
		i = n
	}
	return list.groups, v.lookForMissing(m.window, q, completeness, ends[len(ends)-1])
}

// stream passes the parts of an answer to take. Each has all results of its groups and nodes.
func (v *evaluation) stream(q window.Query, take func(window.Answer) error) error {
	if len(q.Quantiles)+len(q.Counts)+len(q.Stats)+len(q.Edges) > 0 {
		return v.source.QueryStream(v.ctx, q, take)
	}
	a, err := v.source.Count(v.ctx, q)
	if err != nil {
		return err
	}
	return take(a)
}

// noteAnswer notes mixed units and wide intervals.
func (v *evaluation) noteAnswer(q window.Query, a *window.Answer) {
	if len(a.Units) > 0 {
		v.warnings = note(v.warnings, "%s mixes the units %s: select one with unit=%q, or group by unit", q.Metric.Name(), strings.Join(a.Units, ", "), a.Units[0])
	}
	if len(q.Quantiles) > 0 {
		v.widths.AddResults(a.Results)
	} else if len(q.Counts) > 0 {
		v.widths.AddCounts(a.Results)
	}
}

// together returns how many of the first windows one question is for, and the greatest step
// of which all their ends are multiples.
func together(ends []int64) (n int, step int64) {
	step = ends[0]
	for n = 1; n < len(ends); n++ {
		finer := step
		for rest := ends[n]; rest != 0; {
			finer, rest = rest, finer%rest
		}
		finer = max(finer, -finer)
		if windows := (ends[n] - ends[0]) / max(1, finer); windows >= atOnce || windows > int64(windowsEach*n) {
			break
		}
		step = finer
	}
	return n, step
}

// add gives the results of an answer to the instants from i to n that they are for.
func (l *groupList[T]) add(v *evaluation, m *merged, a *window.Answer, ends []int64, i, n int) error {
	for rest := a.Results; len(rest) > 0; {
		labels := m.labelsOf(&rest[0])
		size := 1
		for size < len(rest) && rest[size].Node == rest[0].Node && slices.Equal(rest[size].Labels, rest[0].Labels) {
			size++
		}
		key := keyOf(labels)
		at, ok := l.byLabels[key]
		if !ok {
			if err := v.hold(1); err != nil {
				return err
			}
			at = len(l.groups)
			l.byLabels[key] = at
			l.groups = append(l.groups, group[T]{labels, slices.Repeat([]T{l.none}, v.at.Len())})
		}
		results := rest[:size]
		var edges []int64 // needed only where a window has no result of exactly its span
		for k := i; k < n; k++ {
			w := window.Span{From: ends[k] - m.window, To: ends[k]}
			for len(results) > 0 && results[0].Span.To < w.To {
				results = results[1:]
			}
			if len(results) == 0 {
				break
			}
			if results[0].Span == w && w.From >= a.Span.From && (len(results) == 1 || results[1].Span.To != w.To) {
				l.groups[at].at[k] = l.value(&results[0])
				continue
			}
			if edges == nil {
				edges = edgesOf(rest[:size])
			}
			if r := v.widened(results, edges, w, a.Span.From); r != nil {
				l.groups[at].at[k] = l.value(r)
			}
		}
		rest = rest[size:]
	}
	return nil
}

// widened returns the result for a window. Where only wider buckets are kept, the window was
// widened to those, and a result may be for several.
func (v *evaluation) widened(results []window.Result, edges []int64, w window.Span, kept int64) *window.Result {
	var found *window.Result
	for i := 0; i < len(results) && results[i].Span.To == results[0].Span.To && results[i].Span.From <= max(w.From, kept); i++ {
		found = &results[i]
	}
	// The result of a neighbour is not that of a window without values.
	if from := max(w.From, kept); found == nil || !v.isWidened(found.Span, window.Span{From: from, To: w.To}) ||
		within(edges, found.Span.From+1, from) || within(edges, w.To, found.Span.To-1) { // a bucket ends there
		return nil
	}
	if found.Span != w {
		v.infos = note(v.infos, "old data is kept in wider buckets: windows are widened to whole ones, and counts are scaled to the window that was asked for")
	}
	return found
}

// edgesOf returns where results begin and end, sorted.
func edgesOf(results []window.Result) []int64 {
	edges := make([]int64, 0, 2*len(results))
	for i := range results {
		edges = append(edges, results[i].Span.From, results[i].Span.To)
	}
	slices.Sort(edges)
	return edges
}

// within reports whether one of the edges lies from a to b, both included.
func within(edges []int64, a, b int64) bool {
	i, _ := slices.BinarySearch(edges, a)
	return i < len(edges) && edges[i] <= b
}

// isWidened reports whether a span is a window that was widened to whole buckets. Those at
// its beginning are as wide as those at its end, or wider: the older, the wider.
func (v *evaluation) isWidened(span, w window.Span) bool {
	for i, end := range v.clock.Tiers {
		if end.Width.Ceil(w.To) == span.To {
			return slices.ContainsFunc(v.clock.Tiers[i:], func(t window.Tier) bool { return w.From == span.From || t.Width.Floor(w.From) == span.From })
		}
	}
	return false
}

// lookForMissing warns of nodes that are missing in the last window. last is the last
// question that was asked, and c the completeness in its answer.
func (v *evaluation) lookForMissing(seconds int64, last window.Query, c *window.Completeness, end int64) error {
	q := window.Query{Metric: last.Metric, Nodes: last.Nodes, Exclude: last.Exclude, Span: window.Span{From: max(window.MinTime, end-max(lookFor, seconds)), To: end}}
	key := strings.Join(slices.Concat([]string{string(q.Metric), q.Span.String()}, q.Nodes, []string{""}, q.Exclude), "\x00")
	if v.looked[key] {
		return nil
	}
	v.looked[key] = true
	if last.Span != q.Span || last.Step != 0 || last.ByNode || len(last.GroupBy) > 0 {
		a, err := v.source.Count(v.ctx, q)
		if none, err := unknown(err); none || err != nil {
			return err
		}
		c = a.Completeness
	}
	if c == nil || c.Missing == 0 {
		return nil
	}
	var names []string
	for _, n := range c.MissingNodes[:min(5, len(c.MissingNodes))] {
		names = append(names, n.Node)
	}
	if len(names) < c.Missing {
		names = append(names, "..")
	}
	v.warnings = note(v.warnings, "%d of %d nodes are missing at the end: %s", c.Missing, c.Expected, strings.Join(names, ", "))
	return nil
}

func (m *merged) labelsOf(r *window.Result) []window.Label {
	var labels []window.Label
	for _, l := range r.Labels {
		if l.Value != "" {
			labels = append(labels, window.Label{Name: shown(l.Name), Value: l.Value})
		}
	}
	if r.Node != window.AllNodes {
		labels = append(labels, window.Label{Name: m.node, Value: r.Node})
	}
	return sorted(labels)
}

// keyOf tells combinations of labels apart.
func keyOf(labels []window.Label) string {
	var b strings.Builder
	for _, l := range labels {
		b.WriteString(cmp.Or(l.Name, "-") + "\x00" + l.Value + "\x00")
	}
	return b.String()
}
