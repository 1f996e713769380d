package promql

import (
	"cmp"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Times in seconds.
const (
	// clockSkew is how far an instant may be ahead of the member's clock and still mean now.
	clockSkew = 60

	// deliveryDelay is how long a bucket that has ended may still get values from regular
	// senders. Prometheus sends a sample up to 5 s after its scrape.
	deliveryDelay = 10

	// pendingGap is how long it is unknown whether a silent series has another signal coming. It
	// is the longest gap in the store's liveness.
	pendingGap = 150

	// steadyWindow is a window so long that one more or less of the senders' points does not show.
	steadyWindow = 2 * 3600
)

// settle finds out how the values of the reads of an expression arrive. If a count depends on
// regular senders, all windows leave out the newest deliveryDelay. Otherwise a rate would dip
// while a scrape is on its way, and its share of another rate would too.
func (v *evaluation) settle(reads ...*read) error {
	v.latest = v.Now.Unix()
	delay := int64(0)
	for _, r := range reads {
		counted := r.quantity == count || r.quantity == sum || r.quantity == distribution
		length, windows := wholeSeconds(r.window), v.windowsOf(r)
		if len(windows) == 0 || r.function != "irate" && (!counted || length >= steadyWindow) {
			continue
		}
		var err error
		if r.arrival, err = v.arrivalOf(r, min(windows[len(windows)-1].To, v.Tiers.Base().Floor(v.latest-deliveryDelay))); err != nil {
			return err
		}
		if r.arrival.period > 0 || r.function == "irate" {
			delay = deliveryDelay
		}
		v.noteRipple(r, length)
	}
	v.latest -= delay
	return nil
}

// noteRipple notes a window that does not fit the interval of the senders.
func (v *evaluation) noteRipple(r *read, length int64) {
	a := r.arrival
	if a.period <= int64(v.Tiers.Base()) || length%a.period == 0 || r.function == "irate" && a.period < length {
		return
	}
	text := func(seconds int64) string { return window.FormatDuration(time.Duration(seconds) * time.Second) }
	how := "at different intervals"
	if a.interval > 0 {
		how = "every " + text(a.interval)
	}
	v.inform("values of %s arrive %s, so counts over %s ripple: use a multiple of %[4]s as the window, and set the scrape interval of the data source to %[4]s",
		r.written, how, text(length), text(a.period))
}

// windowsOf returns the windows of the first instants of r. A window ends with the last bucket
// that is complete at its instant. A graph ends with the present, although Grafana may ask up to
// the end of the year.
func (v *evaluation) windowsOf(r *read) []window.Span {
	if r.empty {
		return nil
	}
	base, now, length := v.Tiers.Base(), v.Now.Unix(), wholeSeconds(r.window)
	switch {
	case r.window == 0:
		length = int64(base)
	case r.function == "irate":
		length = min(length, cmp.Or(r.arrival.period, usualPeriod))
	}
	windows := make([]window.Span, 0, r.at.Len())
	for i := range r.at.Len() {
		t := r.timeOf(r.at.At(i))
		if base.Floor(t) > now && r.at.Len() > 1 && r.selector.Timestamp == nil {
			break
		}
		if t <= now+clockSkew {
			t = min(t, v.latest)
		}
		windows = append(windows, window.Span{From: max(window.MinTime, base.Floor(t)-length), To: base.Floor(t)})
	}
	return windows
}
