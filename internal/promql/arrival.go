package promql

import (
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// This file infers the interval of senders, which is not stored, from the buckets that have
// their values. Reading those of all nodes would cost more than most queries. So a few nodes are
// sampled, and the numbers of nodes in the rows of the fleet show whether others are slower.

const (
	// sampledNodes is the number of nodes whose buckets are read. More would slow down every rate.
	sampledNodes = 3

	// usualPeriod, in seconds, is a multiple of all usual intervals.
	usualPeriod = 60

	// jobLabel tells apart the senders on one node, which may have different intervals.
	jobLabel = "job"
)

// arrival says how the values of a selection arrive, in seconds. It is zero if they are irregular.
type arrival struct {
	interval int64 // 0 if the senders differ in it
	// period is the shortest window of whole buckets that holds a constant number of the points
	// of each sender.
	period int64
}

// arrivalOf looks at the values of r before a time.
func (v *evaluation) arrivalOf(r *read, end int64) (a arrival, err error) {
	base := int64(v.Tiers.Base())
	// The short look finds the usual intervals. Where it fails, few buckets have values.
	for _, buckets := range []int64{10, 150} {
		starts, err := v.bucketsWithValues(r.selection, window.Span{From: end - buckets*base, To: end})
		if err != nil {
			return a, err
		}
		for _, list := range starts {
			switch interval := intervalOf(list); {
			case interval == 0:
			case a.period == 0:
				a = arrival{interval, lcm(base, interval)}
			case interval != a.interval:
				a = arrival{0, lcm(a.period, interval)}
			}
		}
		if a.period > 0 {
			break
		}
	}
	if a.period == 0 || a.period%usualPeriod == 0 || r.function != "irate" && wholeSeconds(r.window)%usualPeriod == 0 {
		return a, nil // usual senders that were not sampled change nothing
	}
	if slower, err := v.hasSlowerSenders(r.selection, a.period, end); slower || err != nil {
		return arrival{0, lcm(a.period, usualPeriod)}, err
	}
	return a, nil
}

// sendersQuery counts the values of s for each job.
func sendersQuery(s *selection) storage.WindowsQuery {
	if s.has(jobLabel) {
		return s.query(window.Query{GroupBy: []string{jobLabel}})
	}
	return s.query(window.Query{})
}

// bucketsWithValues returns, for some senders, the starts of the base buckets with values.
func (v *evaluation) bucketsWithValues(s *selection, span window.Span) (map[string][]int64, error) {
	ids, err := v.Source.SomeNodeIDs(v.ctx, s.filter(span), sampledNodes)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	base, q := int64(v.Tiers.Base()), sendersQuery(s)
	q.Query.Nodes, q.Query.NodeSyntax, q.Query.ByNode = ids, window.LiteralNodes, true
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}
	starts := make(map[string][]int64)
	err = v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if r := &part.Results[i]; r.Span.Seconds() == base {
				sender := fmt.Sprint(r.Node, r.Labels)
				starts[sender] = append(starts[sender], r.Span.From)
			}
		}
		return nil
	})
	return starts, ignoreUnknown(err)
}

// hasSlowerSenders reports whether a window of some period lacks nodes that have values in the
// last usualPeriod.
func (v *evaluation) hasSlowerSenders(s *selection, period, end int64) (slower bool, _ error) {
	base, q := int64(v.Tiers.Base()), sendersQuery(s)
	whole := window.Span{From: end - base*((usualPeriod+base-1)/base), To: end}
	if period >= whole.Seconds() {
		return false, nil
	}
	for t := whole.From; t+period <= end; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + period})
	}
	short := len(q.Windows)
	q.Windows = append(q.Windows, whole)
	lacking := 0 // nodes, in all groups and short windows
	err := v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if r := &part.Results[i]; r.Span == whole {
				lacking += short * r.Nodes
			} else {
				lacking -= r.Nodes
			}
		}
		return nil
	})
	return lacking > 0, ignoreUnknown(err)
}

// intervalOf returns the interval of a sender from the ascending starts of its buckets, or 0 if
// they are too few or irregular. It looks at pairs of gaps: points every 15 s leave gaps of 10
// and 20 s in turn.
func intervalOf(starts []int64) int64 {
	if len(starts) < 4 {
		return 0
	}
	pairs := make([]int64, len(starts)-2)
	for i := range pairs {
		pairs[i] = starts[i+2] - starts[i]
	}
	slices.Sort(pairs)
	median := pairs[len(pairs)/2]
	if same := slices.DeleteFunc(slices.Clone(pairs), func(p int64) bool { return p != median }); 3*len(same) < 2*len(pairs) {
		return 0
	}
	return median / 2
}

func lcm(a, b int64) int64 {
	gcd, rest := a, b
	for rest != 0 {
		gcd, rest = rest, gcd%rest
	}
	return a / gcd * b
}
