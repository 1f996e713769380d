package assembly

import (
	"math"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// This file gives an outcome to each scrape that does not become a point: a discarded scrape, a
// retry, a late scrape, or a second scrape with the same labels and time.

// conflictPeriod is how long after a conflict the scrapes of a histogram are distrusted. With a
// shorter time, a lagging shard can hide the second series, and a mixture is counted. A longer time
// loses more values after the conflict has ended.
const conflictPeriod = time.Minute

// Reasons for ignoring a histogram, which the decoder of remote write shares.
var (
	ReasonGauge = outcome.Reason{Kind: outcome.Ignored, Code: "gauge_histogram",
		Remedy: "the counts of a gauge histogram are not cumulative; query it in Prometheus"}
	ReasonComputed = outcome.Reason{Kind: outcome.Ignored, Code: "recording_rule",
		Remedy: "the histogram looks like the result of a recording rule; query the original histogram"}
)

var (
	reasonIncomplete = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "incomplete",
		Remedy: "neither the +Inf bucket nor _count has arrived; a later scrape with one of them brings the values. " +
			"If this recurs, check the sender's relabelling rules"}
	reasonInvalid = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Loss, Code: "invalid_counts",
		Remedy: "the bucket counts are fractional, negative or not cumulative; a later valid scrape brings the values. " +
			"If this recurs, fix the exporter"}
)

func (h *histogram) describe(at int64) outcome.Point {
	return outcome.Point{Metric: h.Metric, Node: h.Node, At: at}
}

func (s *Series) discardReason(event Event) outcome.Reason {
	switch {
	case event == Skipped:
		return stream.ReasonRepeated
	case event == Gauge:
		return ReasonGauge
	case strings.Contains(s.Metric.Name(), ":"): // by convention, only recording rules have a colon
		return ReasonComputed
	case event == Incomplete:
		return reasonIncomplete
	}
	return reasonInvalid
}

// mergeSample merges v into the scrape's earlier sample of the same edge, and reports whether v
// repeats that sample.
func (sc *scrape) mergeSample(old *scrapeSample, v scrapeSample) (isRetry bool) {
	switch {
	case v.isCount && !old.isCount:
	// The +Inf bucket replaces _count, and a real sample replaces a stale marker. The latter two
	// arrive together when le="1" is renamed to le="1.0".
	case old.isCount && !v.isCount, old.isStale:
		*old, sc.isLogged = v, false
	case v.isStale:
	case v.differsFrom(old.value):
		sc.hasDisagreement, sc.maxDifference = true, max(sc.maxDifference, v.countDifference(old.value))
		old.value = max(old.value, v.value)
		old.isLogged, sc.isLogged = false, false
	default:
		return true
	}
	return false
}

// differsFrom is false for NaN, which a retry would not equal.
func (v scrapeSample) differsFrom(value float64) bool { return v.value < value || v.value > value }

func (v scrapeSample) countDifference(value float64) float64 {
	if v.le == sumEdge {
		return 0
	}
	return math.Abs(v.value - value)
}

// reportSampleOfResolvedScrape records the outcome of a scrape that arrives again, or too late. The
// sample with the total stands for the scrape.
func (h *histogram) reportSampleOfResolvedScrape(v scrapeSample, at int64, b *Batch) {
	i, found := h.findEdge(v.le)
	if !found || v.isStale || v.le == infEdge && v.isCount != h.expectsCount {
		return
	}
	switch e := &h.expectedSeries[i]; {
	case at == e.newestSampleAt && v.differsFrom(e.newestValue):
		total := h.expectedSeries[len(h.expectedSeries)-1].newestValue
		h.reportDisagreement(at, !isRace(total, v.countDifference(e.newestValue)), b)
	case v.le != infEdge:
	case at < h.ingestedSince:
		b.Outcomes.Add(stream.ReasonLate, h.describe(at))
	case at <= e.newestSampleAt: // otherwise the sample is new, and its scrape already has an outcome
		b.Outcomes.Add(stream.ReasonRepeated, h.describe(at))
	}
}

// reportDisagreement records the outcome of the second of two different scrapes with one timestamp.
func (h *histogram) reportDisagreement(at int64, isConflict bool, b *Batch) {
	reason := stream.ReasonRace
	if isConflict {
		reason, h.lastConflictAt = stream.ReasonConflict, max(h.lastConflictAt, at)
	}
	if at > h.lastDisagreementAt {
		h.lastDisagreementAt = at
		b.Outcomes.Add(reason, h.describe(at))
	}
}

// isRace reports whether two scrapers that read one histogram with the given total can explain a
// difference between two counts.
func isRace(total, difference float64) bool {
	n, isTotalValid := intake.RoundCount(total)
	d, isDifferenceValid := intake.RoundCount(difference)
	return isTotalValid && isDifferenceValid && stream.AreClose(n, n+d)
}

// mixesSeries reports whether sc has received samples of different histograms with equal labels.
func (sc *scrape) mixesSeries() bool {
	return sc.maxDifference > 0 && !isRace(sc.samples[len(sc.samples)-1].value, sc.maxDifference)
}

// isInConflict reports whether the oldest pending scrape, sc, may mix different histograms. After a
// conflict, a scrape without one is distrusted too, because its second samples may be delayed.
func (h *histogram) isInConflict(sc *scrape) bool {
	return sc.mixesSeries() ||
		h.lastConflictAt != 0 && (h.lastConflictAt == h.lastResolvedScrapeAt || sc.scrapedAt-h.lastConflictAt <= int64(conflictPeriod))
}
