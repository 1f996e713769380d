package promql

import (
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// part is what of a histogram a name stands for.
type part int

const (
	whole  part = iota // x, x_bucket
	count              // x_count, and x_bucket{le="+Inf"}
	sum                // x_sum
	atMost             // x_bucket{le="0.5"}
)

// merged is the values of a window that are not asked for yet. A sum only changes which of
// them are merged: no number is lost by it.
type merged struct {
	query     window.Query // what it is about
	nothing   bool         // there is no such metric
	window    int64        // in seconds, whole buckets
	offset    int64        // in milliseconds
	perSecond bool
	factor    float64
	part      part
	most      sketch.Real // of atMost
	bound     int         // -1, 0 or 1: the lower end, the estimate, the upper end
	labels    []string    // of the results, as PromQL has them; le where they are classic
	node      string      // which of them is the node: node or instance
}

// group merges results that differ in other labels only.
func (m *merged) group(g grouping) *merged {
	less := *m
	less.labels = slices.Clone(m.labels)
	if node := slices.Index(m.labels, NodeLabel); node >= 0 && slices.Contains(g.names, InstanceLabel) && !slices.Contains(m.labels, InstanceLabel) {
		less.node, less.labels[node] = InstanceLabel, InstanceLabel
	}
	less.labels = slices.DeleteFunc(less.labels, func(l string) bool { return !g.keeps(l) })
	return &less
}

// scaled multiplies what is counted.
func (m *merged) scaled(by float64) *merged {
	more := *m
	more.factor *= by
	return &more
}

// scale returns what a count of a result is multiplied by. A window that was widened has more
// values than were asked for, and counts as much as its part.
func (m *merged) scale(r *window.Result) float64 {
	if m.perSecond {
		return m.factor / float64(r.Span.Seconds())
	}
	return m.factor * float64(m.window) / float64(r.Span.Seconds())
}

// pick returns the number that is asked for of an estimate with its bounds.
func pick[T any](m *merged, lower, value, upper T) T {
	switch m.bound {
	case -1:
		return lower
	case 1:
		return upper
	}
	return value
}

// counted is how many values of a result lie in a range that was asked about.
func (m *merged) counted(c window.RangeCount) float64 {
	return float64(pick(m, c.Lower, c.Value, c.Upper))
}

// shape answers the functions of histograms.
func (v *evaluation) shape(c call) (any, error) {
	last := len(c.args) - 1
	m, err := v.histogram(c.args[last], c.function)
	if err != nil {
		return nil, err
	}
	var constants [2]float64
	for i, a := range c.args[:last] {
		if constants[i], err = v.constant(a, c.function); err != nil {
			return nil, err
		}
	}
	m = m.group(grouping{without: true, names: []string{LeLabel}})
	switch c.function {
	case "histogram_quantile":
		return v.quantile(m, constants[0])
	case "histogram_avg":
		return v.ask(m, window.Query{Stats: []window.Stat{{Kind: window.Mean}}}, func(r *window.Result) float64 { return m.stat(r) })
	case "histogram_fraction":
		return v.fraction(m, constants[0], constants[1])
	case "histogram_sum":
		m.part = sum
	case "histogram_count":
		m.part = count
	}
	return m, nil
}

func (m *merged) stat(r *window.Result) float64 {
	s := r.Stats[0]
	return pick(m, s.Lower, s.Value, s.Upper).Float64()
}

func (v *evaluation) quantile(m *merged, q float64) ([]Series, error) {
	beyond := math.NaN()
	switch {
	case q < 0:
		beyond = math.Inf(-1)
	case q > 1:
		beyond = math.Inf(1)
	case !math.IsNaN(q):
		return v.ask(m, window.Query{Quantiles: []float64{q}}, func(r *window.Result) float64 {
			e := r.Estimates[0].Estimate
			return pick(m, lowerEnd(e), e.Float64(), upperEnd(e))
		})
	}
	return v.ask(m, window.Query{}, func(*window.Result) float64 { return beyond })
}

// lowerEnd returns the lower end of e, -Inf if it is open.
func lowerEnd(e sketch.Estimate) float64 {
	if e.OpenBelow {
		return math.Inf(-1)
	}
	return e.Lower.Float64()
}

// upperEnd returns the upper end of e, +Inf if it is open.
func upperEnd(e sketch.Estimate) float64 {
	if e.OpenAbove {
		return math.Inf(1)
	}
	return e.Upper.Float64()
}

// fraction answers which part of the values lies in (from, to].
func (v *evaluation) fraction(m *merged, from, to float64) ([]Series, error) {
	if none := 0.0; !(from < to) {
		if math.IsNaN(from) || math.IsNaN(to) {
			none = math.NaN()
		}
		return v.ask(m, window.Query{}, func(*window.Result) float64 { return none })
	}
	return v.ask(m, window.Query{Counts: []window.Range{{From: realOf(from), To: realOf(to), OpenFrom: true, OpenTo: math.IsInf(to, 1)}}}, func(r *window.Result) float64 {
		return m.counted(r.Counts[0]) / float64(r.Count)
	})
}

func realOf(f float64) sketch.Real {
	if n, err := sketch.Float(f); err == nil {
		return n.Real()
	}
	return sketch.Inf(int(math.Copysign(1, f)))
}

// force makes numbers of what was not asked for yet.
func (v *evaluation) force(m *merged, of expr) ([]Series, error) {
	if m.nothing {
		return nil, nil
	}
	switch m.part {
	case count:
		return v.ask(m, window.Query{}, func(r *window.Result) float64 { return float64(r.Count) * m.scale(r) })
	case sum:
		return v.ask(m, window.Query{Stats: []window.Stat{{Kind: window.Sum}}}, func(r *window.Result) float64 { return m.stat(r) * m.scale(r) })
	case atMost:
		return v.ask(m, window.Query{Counts: []window.Range{window.AtMost(m.most)}}, func(r *window.Result) float64 { return m.counted(r.Counts[0]) * m.scale(r) })
	}
	if slices.Contains(m.labels, LeLabel) {
		return v.classic(m)
	}
	return nil, bad("%s is a histogram, where numbers should be: take histogram_quantile(0.5, %s) or histogram_count(%s)", of, of, of)
}

// ask asks for one number of each result.
func (v *evaluation) ask(m *merged, q window.Query, number func(*window.Result) float64) ([]Series, error) {
	groups, err := answers(v, m, q, absent, number)
	if err != nil {
		return nil, err
	}
	series := make([]Series, len(groups))
	for i, g := range groups {
		series[i] = Series{Labels: g.labels, Values: g.at}
	}
	return series, nil
}

// ends returns when the window of each instant ends: with the last bucket that is over by
// then. A graph ends with the present, though Grafana may ask up to the end of the year.
func (v *evaluation) ends(m *merged) []int64 {
	base := v.clock.Tiers.Base()
	now := base.Floor(v.clock.Now.Unix())
	ends := make([]int64, 0, v.at.Len())
	for i := range v.at.Len() {
		t := time.UnixMilli(v.at.At(i) - m.offset).Unix()
		end := base.Floor(min(max(t, window.MinTime+int64(window.Day)), window.MaxTime-1))
		if end > now && v.at.Len() > 1 {
			break
		}
		ends = append(ends, min(now, end))
	}
	return ends
}
