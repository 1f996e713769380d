package promql

import (
	"cmp"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Durations in seconds that determine where query windows end.
const (
	// clockSkewSeconds is how far an evaluation time may be ahead of the member's clock and still
	// be treated as the present.
	clockSkewSeconds = 60

	// deliveryDelaySeconds is how long after its end a time bucket may still receive values from
	// periodic senders. Prometheus sends a sample up to 5 s after its scrape.
	deliveryDelaySeconds = 10

	// livenessGapSeconds is the longest silence after which the store still considers a series
	// continuously live. For that long, it is unknown whether a silent series has ended.
	livenessGapSeconds = 150

	// steadyWindowSeconds is the window length from which the senders' reporting interval is
	// ignored. In so long a window, one point more or less per sender does not visibly change a
	// rate.
	steadyWindowSeconds = 2 * 3600
)

// setMaxWindowEnd infers the senders' reporting interval for each query, and decides how close to
// the present a window may end. If any query counts values that are sent periodically, all windows
// end deliveryDelaySeconds before now. Otherwise a rate would dip while a scrape is in flight. All
// queries use the same end, so that a ratio of two rates stays correct.
func (v *evaluation) setMaxWindowEnd(queries ...*sketchQuery) error {
	v.maxWindowEndUnix = v.Now.Unix()
	delay := int64(0)
	for _, r := range queries {
		counted := r.resultKind == kindCount || r.resultKind == kindSum || r.resultKind == kindDistribution
		length, windows := ceilSeconds(r.rangeDuration), v.queryWindows(r)
		if len(windows) == 0 || r.rateFunction != "irate" && (!counted || length >= steadyWindowSeconds) {
			continue
		}
		var err error
		if r.reportingSchedule, err = v.inferReportingSchedule(r, min(windows[len(windows)-1].To, v.Tiers.Base().Floor(v.maxWindowEndUnix-deliveryDelaySeconds))); err != nil {
			return err
		}
		if r.reportingSchedule.repeatPeriodSeconds > 0 || r.rateFunction == "irate" {
			delay = deliveryDelaySeconds
		}
		v.noteWindowIntervalMismatch(r, length)
	}
	v.maxWindowEndUnix -= delay
	return nil
}

// noteWindowIntervalMismatch adds an info if the window is not a multiple of the senders' reporting
// interval, which makes counts oscillate.
func (v *evaluation) noteWindowIntervalMismatch(r *sketchQuery, length int64) {
	a := r.reportingSchedule
	if a.repeatPeriodSeconds <= int64(v.Tiers.Base()) || length%a.repeatPeriodSeconds == 0 || r.rateFunction == "irate" && a.repeatPeriodSeconds < length {
		return
	}
	text := func(seconds int64) string { return window.FormatDuration(time.Duration(seconds) * time.Second) }
	how := "at different intervals"
	if a.reportingIntervalSeconds > 0 {
		how = "every " + text(a.reportingIntervalSeconds)
	}
	v.addInfo("values of %s arrive %s, so counts over %s ripple: use a multiple of %[4]s as the window, and set the scrape interval of the data source to %[4]s",
		r.nameAsWritten, how, text(length), text(a.repeatPeriodSeconds))
}

// queryWindows returns the query window for each evaluation time of r. A window ends with the last
// time bucket that is complete at its evaluation time. A range query stops at the present, although
// Grafana may request times up to the end of the year.
func (v *evaluation) queryWindows(r *sketchQuery) []window.Span {
	if r.matchesNothing {
		return nil
	}
	base, now, length := v.Tiers.Base(), v.Now.Unix(), ceilSeconds(r.rangeDuration)
	switch {
	case r.rangeDuration == 0:
		length = int64(base)
	case r.rateFunction == "irate":
		length = min(length, cmp.Or(r.reportingSchedule.repeatPeriodSeconds, commonPeriodSeconds))
	}
	windows := make([]window.Span, 0, r.instants.Len())
	for i := range r.instants.Len() {
		t := r.applyAtAndOffsetModifiers(r.instants.At(i))
		if base.Floor(t) > now && r.instants.Len() > 1 && r.selector.Timestamp == nil {
			break
		}
		if t <= now+clockSkewSeconds {
			t = min(t, v.maxWindowEndUnix)
		}
		windows = append(windows, window.Span{From: max(window.MinTime, base.Floor(t)-length), To: base.Floor(t)})
	}
	return windows
}
