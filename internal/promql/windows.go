package promql

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Times in seconds.
const (
	// clockSkew is how far an instant may be ahead of the member's clock and still mean now.
	clockSkew = 60

	// deliveryDelay is how long irate waits for a bucket that has ended. Prometheus sends a
	// sample up to 5 s after its scrape, which would be a large share of so short a window.
	deliveryDelay = 10

	// presenceLookback is how long a series counts as present after its last signal, as long as
	// it is unknown whether another one follows. It is the longest gap in the store's liveness.
	presenceLookback = 150

	// usualPeriod is the window of irate if the interval of the senders is unknown. It is a
	// multiple of all usual intervals.
	usualPeriod = 60

	// steadyWindow is a window so long that one more or less of the senders' points does not show.
	steadyWindow = 2 * 3600
)

// windowsOf returns the windows of the first instants of r. A window ends with the last bucket
// that is complete at its instant. A graph ends with the present, although Grafana may ask up to
// the end of the year.
func (v *evaluation) windowsOf(r *read) ([]window.Span, error) {
	base, now := v.Tiers.Base(), v.Now.Unix()
	latest := now
	if r.function == "irate" {
		latest -= deliveryDelay
	}
	windows := make([]window.Span, 0, r.at.Len())
	for i := range r.at.Len() {
		t := r.timeOf(r.at.At(i))
		if base.Floor(t) > now && r.at.Step > 0 && r.at.Len() > 1 && r.selector.Timestamp == nil {
			break
		}
		if t <= now+clockSkew {
			t = min(t, latest)
		}
		windows = append(windows, window.Span{To: base.Floor(t)})
	}
	if len(windows) == 0 || r.empty {
		return nil, nil
	}
	length, err := v.windowLength(r, windows[len(windows)-1].To)
	for i := range windows {
		w := &windows[i]
		if w.From = max(window.MinTime, w.To-length); r.window == 0 {
			w.From = min(w.To-int64(base), max(w.To, base.Floor(now))-presenceLookback)
		}
	}
	return windows, err
}

// windowLength returns the seconds of the windows of r, the last of which ends at a time. It
// notes a window that does not fit the interval of the senders.
func (v *evaluation) windowLength(r *read, end int64) (int64, error) {
	length := wholeSeconds(r.window)
	counted := r.quantity == count || r.quantity == sum || r.quantity == distribution
	if r.function != "irate" && (!counted || length >= steadyWindow) {
		return length, nil
	}
	interval, period, err := v.senderInterval(r.selection, end)
	switch {
	case err != nil:
		return 0, err
	case r.function == "irate" && period == 0:
		return min(length, usualPeriod), nil
	case r.function == "irate" && period <= length:
		return period, nil
	case period > int64(v.Tiers.Base()) && length%period != 0:
		text := func(seconds int64) string { return window.FormatDuration(time.Duration(seconds) * time.Second) }
		v.inform("values of %s arrive every %s, so counts over %s ripple: use a multiple of %[4]s as the window, and set the scrape interval of the data source to %[4]s",
			r.written, text(interval), text(length), text(period))
	}
	return length, nil
}

// sampledNodes is the number of nodes whose interval is looked at. More would find senders with
// a rare interval, and slow down every rate.
const sampledNodes = 3

// senderInterval returns the longest interval at which some selected nodes sent values before a
// time, and the shortest window of whole buckets that holds a constant number of the points of
// each. Both are 0 if values came irregularly.
func (v *evaluation) senderInterval(s *selection, end int64) (interval, period int64, err error) {
	base := int64(v.Tiers.Base())
	// The short look finds the usual intervals. Where it fails, few buckets have values.
	for _, buckets := range []int64{10, 150} {
		starts, err := v.bucketsWithValues(s, window.Span{From: end - buckets*base, To: end})
		if err != nil {
			return 0, 0, err
		}
		for _, list := range starts {
			if one := intervalOf(list); one > 0 {
				interval, period = max(interval, one), lcm(max(period, base), one)
			}
		}
		if interval > 0 {
			break
		}
	}
	return interval, period, nil
}

// bucketsWithValues returns, for some selected nodes, the starts of the base buckets with values.
func (v *evaluation) bucketsWithValues(s *selection, span window.Span) (map[string][]int64, error) {
	ids, err := v.Source.SomeNodeIDs(v.ctx, s.filter(span), sampledNodes)
	if err != nil || len(ids) == 0 {
		return nil, err
	}
	base := int64(v.Tiers.Base())
	q := storage.WindowsQuery{Name: s.name, Labels: s.conditions, Query: window.Query{Nodes: nodePatterns(ids), ByNode: true}}
	for t := span.From; t < span.To; t += base {
		q.Windows = append(q.Windows, window.Span{From: t, To: t + base})
	}
	starts := make(map[string][]int64)
	err = v.Source.QueryWindows(v.ctx, q, func(part storage.WindowsPart) error {
		for i := range part.Results {
			if r := &part.Results[i]; r.Span.Seconds() == base {
				starts[r.Node] = append(starts[r.Node], r.Span.From)
			}
		}
		return nil
	})
	return starts, ignoreUnknown(err)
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
