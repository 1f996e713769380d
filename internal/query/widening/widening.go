// Package widening warns of a result that covers much more time than was requested.
package widening

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// Cause tells why a time has only wide buckets.
type Cause string

// The causes complete a sentence after "because".
const (
	NodeRetention  Cause = "the retention of nodes keeps that time only in wider buckets"
	FleetRetention Cause = "the retention of the fleet keeps that time only in wider buckets"
	Backlog        Cause = "a client merged its backlog of that time into wider buckets"
	Removal        Cause = "a delete or quarantine has left only wider buckets of that time"

	BacklogOrRemoval Cause = "a client's merged backlog, a delete or a quarantine has left only wider buckets of that time"
	Unknown          Cause = "the retention, a client's merged backlog or a delete has left only wider buckets of that time"
)

const (
	// toleranceDivisor lets a window grow by a tenth. With a larger one, ordinary queries of old data
	// would warn. With a smaller one, more values from outside the window could move a result unnoticed.
	toleranceDivisor = 10

	warningPrefix = "the window ["
	stepVerb      = "of a step was widened"
)

// Window compares a requested span with the one that was read.
type Window struct {
	Asked, Covered window.Span // both without expired time
	Tiers          window.Tiers
	IsStep         bool // a step or a sliding window, and not the whole query

	// SecondsIn measures the time that hours and exceptions leave of a span. It is nil without them.
	SecondsIn func(window.Span) int64
}

// IsTooWide reports whether the added time exceeds the tolerance. Rounding to the finest buckets does not count.
func (w Window) IsTooWide() bool {
	if w.Asked.Empty() || w.Covered.Empty() {
		return false
	}

	rounded := w.Asked.Outward(w.Tiers.Base())
	added := w.measure(w.Covered) - w.measure(w.Covered.Intersect(rounded))
	return added*toleranceDivisor > w.measure(w.Asked)
}

func (w Window) measure(s window.Span) (seconds int64) {
	if w.SecondsIn != nil {
		return w.SecondsIn(s)
	}
	return s.Seconds()
}

// Warnings returns the sentence for a window that is too wide, or nothing. The remedies need the Unix time
// now, if the cause is a retention, and the span that the fleet would cover, which may be empty.
func (w Window) Warnings(cause Cause, now int64, ofFleet window.Span) []string {
	if !w.IsTooWide() {
		return nil
	}

	describe := func(s window.Span) string {
		length := window.FormatDuration(time.Duration(w.measure(s)) * time.Second)
		return fmt.Sprintf("%s, %s) (%s)", window.FormatTime(s.From), window.FormatTime(s.To), length)
	}
	verb := "was widened"
	switch {
	case w.IsStep:
		verb = stepVerb
	case w.Covered.Intersect(w.Asked) != w.Asked: // a period that follows UTC days instead
		verb = "was moved"
	}
	text := fmt.Sprintf("%s%s %s to [%s, because %s", warningPrefix, describe(w.Asked), verb, describe(w.Covered), cause)

	if !ofFleet.Empty() && w.wouldFit(ofFleet) {
		text += "; the fleet as a whole has finer data"
	}
	if cause == NodeRetention || cause == FleetRetention {
		text += w.adviseRetention(cause, now)
	}
	return []string{text}
}

// wouldFit reports whether the window would need no warning if its buckets covered another span.
func (w Window) wouldFit(covered window.Span) bool {
	w.Covered = covered
	if w.IsStep { // steps that split a bucket are joined, however little they take of it
		return covered == w.Asked
	}
	return !w.IsTooWide()
}

// adviseRetention names the retention of the widest tier that fits the window, unless that is already set.
func (w Window) adviseRetention(cause Cause, now int64) string {
	for _, tier := range slices.Backward(w.Tiers) {
		if !w.wouldFit(w.Asked.Outward(tier.Width)) {
			continue
		}

		setting, keptSeconds := "node", tier.KeepNode
		if cause == FleetRetention {
			setting, keptSeconds = "fleet", tier.KeepFleet
		}
		ageSeconds := now - w.Asked.From
		if keptSeconds == 0 || keptSeconds >= ageSeconds {
			break
		}
		days := window.Day.Ceil(ageSeconds) / int64(window.Day)
		ages := fmt.Sprintf("%s=%dd", setting, days)

		// A retention is invalid if the fleet expires before the nodes, or a wider tier before a finer one.
		if cause == NodeRetention && tier.KeepFleet != 0 && tier.KeepFleet < days*int64(window.Day) {
			ages += fmt.Sprintf(" fleet=%dd", days)
		}
		return fmt.Sprintf("; a retention of at least %s for %v and wider buckets would keep such windows", ages, tier.Width)
	}
	return ""
}

// IsWarning reports whether a warning of a result comes from Window.Warnings.
func IsWarning(text string) bool { return strings.HasPrefix(text, warningPrefix) }

// IsStepWarning is IsWarning for a step or a sliding window. The query's own window is then not too wide.
func IsStepWarning(text string) bool { return IsWarning(text) && strings.Contains(text, stepVerb) }

// ExceedsTolerance reports whether a span has too much other time to stand for the requested one.
func ExceedsTolerance(asked, covered window.Span) bool {
	return (covered.Seconds()-covered.Intersect(asked).Seconds())*toleranceDivisor > asked.Seconds()
}
