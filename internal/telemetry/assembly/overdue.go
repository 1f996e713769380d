package assembly

import (
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// A delete must cover the waiting scrapes. Dropping them would not do, because the next scrape
// would bring their values again. So they are committed early, and then deleted with the rest.

// MarkOverdue ends the wait of the scrapes whose series match and whose values belong to the span,
// and of the older scrapes of those series. Due and TakeOverdue then release them.
func (a *Assembler) MarkOverdue(matches func(*Series) bool, span window.Span) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for h := a.busyHistograms.first; h != nil; h = h.next {
		if !matches(&h.Series) {
			continue
		}
		for sc := range h.waitingScrapes {
			// Values are stored at the last instant before their scrape.
			if span.Contains((sc.scrapedAt - 1) / int64(time.Second)) {
				h.overdueUntil = max(h.overdueUntil, sc.scrapedAt)
			}
		}
	}
}

// TakeOverdue is like Due, but only for the histograms that MarkOverdue has selected. It reports
// false once none of their overdue scrapes is left, not even in another batch.
func (a *Assembler) TakeOverdue(t time.Time) (_ *Batch, hasOverdue bool) {
	a.mu.Lock()
	defer a.mu.Unlock()

	now, b := a.toInstant(t), new(Batch)
	for h := a.busyHistograms.first; h != nil; {
		next := h.next // collectReadyScrapes may move h to the idle list
		if h.hasOverdueScrape() {
			hasOverdue = true
			a.collectReadyScrapes(h, b, nil, now)
		}
		h = next
	}

	b.buildPoints()
	return a.evictAndReportSize(b), hasOverdue
}

func (h *histogram) hasOverdueScrape() bool {
	at := h.oldestScrapeAt()
	return at != 0 && at <= h.overdueUntil
}
