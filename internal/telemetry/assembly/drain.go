package assembly

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// Before cluster format 10 there is no pending list, and a leader change loses the waiting scrapes.
// This file limits that loss: by draining before a planned change, and by provisional baselines.

var reasonLeaderChange = outcome.Reason{Kind: outcome.Ignored, Effect: outcome.Suspect, Code: "leader_change",
	Remedy: "the leader was deposed before it stored the scrape; the next scrape brings the values, unless the process has ended"}

// BeginDrain prepares for a planned loss of leadership. Until EndDrain, Add accepts only the samples
// of lagging shards, which complete the pending scrapes. Drains may overlap.
func (a *Assembler) BeginDrain() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.numDrains++
}

// AwaitsSamples reports whether a scrape lacks expected samples that are likely to arrive soon.
func (a *Assembler) AwaitsSamples(t time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := a.toInstant(t)
	for h := a.busyHistograms.first; h != nil && !a.isSealed; h = h.next {
		if len(h.pendingScrapes) > 0 {
			if sc := h.pendingScrapes[len(h.pendingScrapes)-1]; !h.isComplete(sc) && now-sc.firstArrivalAt < quietPeriod {
				return true
			}
		}
	}
	return false
}

// Seal ends all waiting for the rest of a drain: Add accepts no samples, and Due releases every
// scrape. It reports whether all scrapes have been committed, and may be called repeatedly.
func (a *Assembler) Seal() (isEmpty bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isSealed = true
	return a.busyHistograms.first == nil
}

// EndDrain undoes BeginDrain and Seal.
func (a *Assembler) EndDrain() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.numDrains--
	a.isSealed = a.isSealed && a.numDrains > 0
}

// LostScrapes returns the outcomes of the scrapes that are lost with a.
func (a *Assembler) LostScrapes() *outcome.Tally {
	a.mu.Lock()
	defer a.mu.Unlock()

	lost := new(outcome.Tally)
	for h := a.busyHistograms.first; h != nil && !a.isLogging; h = h.next {
		for _, sc := range slices.Concat(h.readyScrapes[h.numScrapesBeingCommitted:], h.pendingScrapes) {
			if sc.needsOutcome() {
				lost.Add(reasonLeaderChange, h.describe(sc.scrapedAt))
			}
		}
	}
	return lost
}

// queueProvisionalBaseline protects a baseline from being lost in a leader change. The baseline is
// the target's first scrape of a metric name, and no later scrape can replace it. So while that
// scrape is still arriving, a copy is queued for commit whenever it has gained samples.
func (h *histogram) queueProvisionalBaseline() {
	if h.hasCheckpoint || h.edgesLearnedFromScrape || h.firstSampleAt != h.sameNameHistograms.firstSampleAt || len(h.pendingScrapes) == 0 {
		return
	}
	sc := h.pendingScrapes[0]
	if len(sc.samples) == sc.numBaselineSamples || sc.validate(Partial) != Partial {
		return
	}
	sc.numBaselineSamples = len(sc.samples)
	baseline := *sc
	baseline.samples, baseline.isProvisionalBaseline, baseline.isConflicting = slices.Clone(sc.samples), true, sc.mixesSeries()
	h.queueForCommit(&baseline)
}
