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

	// livenessGapSeconds is how long a series may be silent and still count as live in storage.
	// Until that time has passed, it is unknown whether the series has ended.
	livenessGapSeconds = 150

	// longWindowSeconds is the length at which a window need not be a multiple of the senders'
	// reporting interval. In so long a window, one point more or less does not visibly change a
	// rate.
	longWindowSeconds = 2 * 3600
)

// setMaxWindowEnd sets the latest time at which a window may end. If senders report periodically,
// that time is deliveryDelaySeconds before now, so that a rate does not dip while a scrape is in
// flight. All queries share this time, so that a ratio of two rates stays correct. It also sets the
// reportingSchedule of each query that needs one.
func (v *evaluation) setMaxWindowEnd(queries ...*sketchQuery) error {
	v.maxWindowEndUnix = v.Now.Unix()
	delay := int64(0)
	for _, r := range queries {
		length, windows := ceilSeconds(r.rangeDuration), v.queryWindows(r)
		if len(windows) == 0 || r.rateFunction != "irate" && (!r.yieldsCounts() || length >= longWindowSeconds) {
			continue
		}
		var err error
		if r.reportingSchedule, err = v.inferReportingSchedule(r, min(windows[len(windows)-1].To, v.Tiers.Base().Floor(v.maxWindowEndUnix-deliveryDelaySeconds))); err != nil {
			return err
		}
		if r.reportingSchedule.cycleSeconds > 0 || r.rateFunction == "irate" {
			delay = deliveryDelaySeconds
		}
		v.noteOscillatingCounts(r, length)
	}
	v.maxWindowEndUnix -= delay
	return nil
}

// yieldsCounts reports whether the result of r grows with the number of scrapes in a window.
func (r *sketchQuery) yieldsCounts() bool {
	return r.resultKind == kindCount || r.resultKind == kindSum || r.resultKind == kindDistribution
}

// noteOscillatingCounts tells the user if counts will oscillate, because the window is not a
// multiple of the senders' reporting interval.
func (v *evaluation) noteOscillatingCounts(r *sketchQuery, length int64) {
	a := r.reportingSchedule
	if a.cycleSeconds <= int64(v.Tiers.Base()) || length%a.cycleSeconds == 0 || r.rateFunction == "irate" && a.cycleSeconds < length {
		return
	}
	text := func(seconds int64) string { return window.FormatDuration(time.Duration(seconds) * time.Second) }
	how := "at different intervals"
	if a.intervalSeconds > 0 {
		how = "every " + text(a.intervalSeconds)
	}
	v.addInfo("values of %s arrive %s, so counts over %s ripple: use a multiple of %[4]s as the window, and set the scrape interval of the data source to %[4]s",
		r.nameAsWritten, how, text(length), text(a.cycleSeconds))
}

// queryWindows returns the time window for each evaluation time of r. Each window ends at the last
// bucket boundary up to its evaluation time. A range query gets no windows in the future, which
// Grafana often requests.
func (v *evaluation) queryWindows(r *sketchQuery) []window.Span {
	if r.matchesNothing {
		return nil
	}
	base, now, length := v.Tiers.Base(), v.Now.Unix(), ceilSeconds(r.rangeDuration)
	switch {
	case r.rangeDuration == 0:
		length = int64(base)
	case r.rateFunction == "irate":
		length = min(length, cmp.Or(r.reportingSchedule.cycleSeconds, commonPeriodSeconds))
	}
	windows := make([]window.Span, 0, r.instants.Len())
	for i := range r.instants.Len() {
		t := r.applyTimeModifiers(r.instants.At(i))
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
