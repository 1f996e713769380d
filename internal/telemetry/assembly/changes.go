package assembly

import "github.com/distributed-median-tracker/dmt/internal/telemetry/pending"

// This file keeps the pending list equal to the waiting scrapes. A scrape waits until its commit has
// finished. It is logged if it is in a record that the caller has taken.

// loggedHistogram describes a histogram in the records since the last base.
type loggedHistogram struct {
	baseNumber uint64 // the other fields are outdated unless this is Assembler.numBases

	number         pending.Number // 0 if the series is not defined
	history        pending.History
	oldestScrapeAt int64 // 0 if no scrape is logged
	newestSampleAt int64 // as logged for a sibling
}

// TakeBase returns records that describe all waiting scrapes, and replace all earlier records. The
// caller must make the records of TakeBase and TakeChanges durable in order. After a failure, it
// must continue with a base.
func (a *Assembler) TakeBase() [][]byte {
	a.mu.Lock()
	defer a.mu.Unlock()

	a.numBases++
	a.writer = pending.Writer{}
	for h := a.busyHistograms.first; h != nil; h = h.next {
		a.markChanged(h)
	}
	return a.encodeChanges()
}

// TakeChanges returns records for the changes since the last call of itself or TakeBase.
func (a *Assembler) TakeChanges() [][]byte {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.encodeChanges()
}

func (a *Assembler) markChanged(h *histogram) {
	if a.numBases > 0 && !h.isChanged {
		a.changedHistograms, h.isChanged = append(a.changedHistograms, h), true
	}
}

// markTouched is called after a request has added samples to h. It reports whether the response
// must wait for the next records. A scrape that arrives and commits in one request needs none.
func (a *Assembler) markTouched(h *histogram, isInBatch bool) (needsLog bool) {
	outlastsRequest := len(h.pendingScrapes) > 0 || len(h.readyScrapes) > 0 && !isInBatch
	if outlastsRequest && !a.isGauge(h) || h.sameNameHistograms.hasLoggedNewcomer {
		a.markChanged(h)
		return true
	}

	// Without the record that Finish causes, the next leader would wait for the rest of this scrape.
	return a.loggedState(h).oldestScrapeAt != 0
}

// markIfTrimmed marks h as changed if its oldest logged scrape no longer waits.
func (a *Assembler) markIfTrimmed(h *histogram) {
	if at := a.loggedState(h).oldestScrapeAt; at != 0 && at != h.oldestScrapeAt() {
		a.markChanged(h)
	}
}

func (a *Assembler) loggedState(h *histogram) *loggedHistogram {
	if h.logged.baseNumber != a.numBases {
		h.logged = loggedHistogram{baseNumber: a.numBases}
	}
	return &h.logged
}

// oldestScrapeAt returns the time of the oldest waiting scrape, or 0.
func (h *histogram) oldestScrapeAt() int64 {
	for sc := range h.waitingScrapes {
		return sc.scrapedAt
	}
	return 0
}

// waitingScrapes yields the ready and pending scrapes in time order.
func (h *histogram) waitingScrapes(yield func(*scrape) bool) {
	for _, scrapes := range [...][]*scrape{h.readyScrapes, h.pendingScrapes} {
		for _, sc := range scrapes {
			if !yield(sc) {
				return
			}
		}
	}
}

func (a *Assembler) encodeChanges() [][]byte {
	var sets []*sameNameHistograms
	isListed := make(map[*sameNameHistograms]bool)
	for _, h := range a.changedHistograms {
		h.isChanged = false
		a.encodeHistogram(h)

		if g := h.sameNameHistograms; (g.hasLoggedNewcomer || a.isLoggedNewcomer(h)) && !isListed[g] {
			sets, isListed[g] = append(sets, g), true
		}
	}
	a.changedHistograms = nil

	for _, g := range sets {
		a.encodeSiblings(g)
	}
	return a.writer.TakeRecords()
}

func (a *Assembler) encodeHistogram(h *histogram) {
	logged := a.loggedState(h)

	// The scrapes of a gauge histogram will be discarded anyway.
	var keepFrom int64
	if !a.isGauge(h) {
		keepFrom = h.oldestScrapeAt()
	}

	// New samples precede the removal of the scrapes that they replace, in case a crash separates the two.
	if keepFrom != 0 {
		if logged.number == 0 {
			logged.number = a.writer.AddSeries(&pending.Series{Metric: h.Metric, Node: h.Node, Stream: h.Stream, Replica: h.Replica})
		}
		a.encodeHistory(h)
		for sc := range h.waitingScrapes {
			a.encodeScrape(logged.number, sc, logged.oldestScrapeAt == 0)
		}
	}

	if logged.oldestScrapeAt != 0 && (keepFrom == 0 || keepFrom > logged.oldestScrapeAt) {
		a.writer.DropScrapes(logged.number, keepFrom)
	}
	logged.oldestScrapeAt = keepFrom
}

func (a *Assembler) encodeHistory(h *histogram) {
	history := pending.History{LastConflictAt: h.lastConflictAt}
	if !h.hasCheckpoint {
		history.FirstSampleAt, history.MayBeOlder = h.firstSampleAt, h.mayHaveMissedEarlierScrape()
	}

	if history != h.logged.history {
		h.logged.history = history
		a.writer.SetHistory(h.logged.number, history)
	}
}

// encodeScrape logs the changes of a scrape, or all its samples if isWhole is true.
func (a *Assembler) encodeScrape(n pending.Number, sc *scrape, isWhole bool) {
	if sc.isLogged && !isWhole {
		return
	}
	sc.isLogged = true

	samples := a.sampleBuffer[:0]
	for i := range sc.samples {
		if v := &sc.samples[i]; !v.isLogged || isWhole {
			v.isLogged = true
			samples = append(samples, pending.Sample{Edge: v.le, Value: v.value, IsStale: v.isStale, IsCount: v.isCount})
		}
	}
	a.sampleBuffer = samples

	a.writer.AddScrape(n, &pending.Scrape{
		Start: sc.startedAt, At: sc.scrapedAt, Samples: samples, HasDisagreement: sc.hasDisagreement, MaxDifference: sc.maxDifference,
	})
}

// isLoggedNewcomer reports whether the first point of h is in the list.
func (a *Assembler) isLoggedNewcomer(h *histogram) bool {
	return !h.hasCheckpoint && a.loggedState(h).oldestScrapeAt != 0
}

// encodeSiblings logs the facts about g on which the first points of its newcomers depend. An idle
// sibling rewrites no checkpoint, so the next leader would otherwise suspect a relabelling.
func (a *Assembler) encodeSiblings(g *sameNameHistograms) {
	var first *histogram
	for h := range g.histograms {
		if !a.isLoggedNewcomer(h) {
			continue
		}
		a.encodeHistory(h)
		if first == nil || h.firstSampleAt < first.firstSampleAt {
			first = h
		}
	}

	g.hasLoggedNewcomer = first != nil
	if first == nil {
		g.restoredSampleTimes = nil
		return
	}

	// Older samples cannot show that a sibling has outlived the newcomer's appearance.
	since := first.firstSampleAt - int64(maxUnseenAge)
	if g.restoredTimesBaseNumber != a.numBases {
		g.restoredTimesBaseNumber = a.numBases
		for key, at := range g.restoredSampleTimes {
			if at >= since {
				a.writer.SetSibling(first.logged.number, key, at)
			}
		}
	}

	for h := range g.histograms {
		at := max(h.newestSampleAt, g.restoredSampleTimes[h.Stream.Key])
		if logged := a.loggedState(h); h.hasCheckpoint && at >= since && at > logged.newestSampleAt {
			logged.newestSampleAt = at
			a.writer.SetSibling(first.logged.number, h.Stream.Key, at)
		}
	}
}
