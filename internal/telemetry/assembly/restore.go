package assembly

import (
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
)

// Restore fills a new Assembler from the pending list. It ignores the memory limit, because the samples
// are acknowledged. All waits begin again at t, since no shard could deliver during the election.
func (a *Assembler) Restore(list *pending.List, store Store, t time.Time) error {
	listed := list.Histograms()
	series := make([]*Series, len(listed))
	for i, l := range listed {
		series[i] = &Series{Metric: l.Metric, Node: l.Node, Stream: l.Stream, Replica: l.Replica}
	}
	streams, err := readStreams(series, store)
	if err != nil {
		return err
	}

	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.toInstant(t)

	// The effect of a sample depends on the first scrape of its set, so create all histograms first.
	for i, l := range listed {
		firstSampleAt := l.Scrapes[0].At
		if l.FirstSampleAt != 0 {
			firstSampleAt = min(firstSampleAt, l.FirstSampleAt)
		}

		h := a.findHistogram(series[i])
		if h == nil {
			h = a.createHistogram(series[i], firstSampleAt, streams[l.Stream.Key])
		}
		h.isRestored = true
		h.mayBeOlder = l.MayBeOlder
		h.lastConflictAt = l.LastConflictAt
		h.lastUsedAt = now
		a.moveToList(&a.busyHistograms, h)

		g := h.sameNameHistograms
		g.firstSampleAt = min(g.firstSampleAt, firstSampleAt)
		if g.restoredSampleTimes == nil && !h.hasCheckpoint {
			g.restoredSampleTimes = l.Siblings
		}
	}

	for i, l := range listed {
		h := a.findHistogram(series[i])
		for _, sc := range l.Scrapes {
			h.restoreScrape(sc, now)
			a.recordScrape(h, sc.At)
		}
		a.recordFirstPoint(h)
		a.updateSizeAndIdleState(h)
	}
	return nil
}

func (h *histogram) restoreScrape(logged pending.Scrape, now instant) {
	var outcomes Batch // the previous leader has reported them
	for _, v := range logged.Samples {
		s := Sample{Edge: v.Edge, Value: v.Value, Stale: v.IsStale, Start: logged.Start, At: logged.At}
		if v.IsCount {
			s.Part = Count
		} else if v.Edge == sumEdge {
			s.Part = Sum
		}
		h.addSample(&s, &outcomes, now)
	}

	if sc := h.scrapeAt(logged.At); sc != nil {
		sc.hasDisagreement, sc.maxDifference = logged.HasDisagreement, logged.MaxDifference
	}
}

// adoptIdentity replaces the names of a restored histogram with those of its first new sample. The
// previous leader may have derived them with other rules.
func (a *Assembler) adoptIdentity(h *histogram, s *Series) {
	h.isRestored = false
	h.Metric, h.Node = s.Metric, s.Node
	if s.targetAndMetricName() == h.targetAndMetricName() {
		h.Stream = s.Stream
		return
	}

	a.removeFromSameNameSet(h)
	h.Stream = s.Stream
	a.addToSameNameSet(h, storedStream{})
}
