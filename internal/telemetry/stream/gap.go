package stream

import (
	"slices"
	"time"
)

// The new values of a point may date from any time since the previous point of its series. Queries
// derive certain bounds from that interval, so only one kind of evidence may shorten it: a later
// scrape of the sender that lacked the series. A restart, an end marker or a small total is no such
// evidence, because the process may have measured values while it was not scraped. In this file, an
// OTLP export is a scrape too.

// AbsenceDelay is the age that a scrape must have before it shows that a series was absent. The
// series' point from a more recent scrape may have been skipped by package assembly, lost with a
// leader, or superseded. A delay above 150 s would give every new series a gap.
const AbsenceDelay = scrapeSlack

// maxScrapeSpans limits the length of ScrapeTimes. With a smaller limit, a backlog with several
// outages gets wider gaps. A larger one takes more memory for each sender with a long interval.
const maxScrapeSpans = 8

// Source is a sender as seen by one Prometheus replica. Replica is 0 for OTLP.
type Source struct{ Sender, Replica uint64 }

// ScrapeTimes holds the spans of time in which a Source was scraped without an outage, in ascending
// order. It may lack any span. The zero value is empty.
type ScrapeTimes []scrapeSpan

// scrapeSpan is a time in which consecutive scrapes are at most scrapeSlack apart. It includes both
// ends.
type scrapeSpan struct{ first, last int64 }

// Add records that there was no outage between the times first and last, which are equal for a
// single scrape. Like append, it returns the result and may modify s.
func (s ScrapeTimes) Add(first, last int64) ScrapeTimes {
	from := 0
	for from < len(s) && first-s[from].last > int64(scrapeSlack) {
		from++
	}
	to := from
	for to < len(s) && s[to].first-last <= int64(scrapeSlack) {
		first, last = min(first, s[to].first), max(last, s[to].last)
		to++
	}
	s = slices.Replace(s, from, to, scrapeSpan{first, last})

	// Never drop the span just added, or a few timestamps in the future would displace all others.
	switch {
	case len(s) <= maxScrapeSpans:
		return s
	case from == 0:
		return s[:maxScrapeSpans]
	}
	return slices.Delete(s, 0, 1)
}

// ScrapedUntil returns t if it lies within a span. Otherwise it returns the time of the last scrape
// before t, or 0 if none is known.
func (s ScrapeTimes) ScrapedUntil(t int64) int64 {
	for _, span := range slices.Backward(s) {
		if span.first <= t {
			return min(span.last, t)
		}
	}
	return 0
}

// LastScrapeOf returns the replica and the time of the point in the checkpoint of a cumulative
// stream. The time is 0 for any other value.
func LastScrapeOf(checkpoint []byte) (replica uint64, at int64) {
	_, body := Split(checkpoint)
	last, replica, _ := decodeLastProcess(body) // the time is 0 after an error
	return replica, last.lastPointAt
}

// absentUntil returns the time up to which the sender was scraped without the series of p, and at
// least since. The series must have no known point between since and p.
func (st *Stream) absentUntil(p Point, since int64) int64 {
	if st.session.ScrapedUntil == nil {
		return since
	}

	// In a backlog, package assembly may have skipped the series' scrapes for longer than the delay.
	before := p.At - int64(AbsenceDelay)
	if since < p.Appeared && p.Appeared < before {
		before = p.Appeared - int64(AbsenceDelay)
	}
	return max(since, st.session.ScrapedUntil(Source{st.id.Sender.ID, p.Replica}, before))
}

// shortenGap advances r.Since, and the time of a step that p has begun or confirmed, if the series of p returns
// after an absence.
func (st *Stream) shortenGap(p Point, r *Result) error {
	if c := r.Confirmed; c != nil && r.confirmsRestart {
		c.Since = st.absentUntil(Point{At: c.At, Replica: p.Replica}, c.Since)
	}

	held := &r.nextState.evidence.held
	isHeld := r.Verdict == Baseline && held.at == p.At
	if p.At-r.Since <= int64(AbsenceDelay) || r.NewValues == nil && !isHeld {
		return nil
	}

	// A series disappears when its process restarts. Without a restart, its points were more likely
	// filtered out or lost, and it has kept measuring.
	sender, err := st.session.loadSender(st.id.Sender.ID)
	if err != nil {
		return err
	}
	hasSenderRestarted := r.Since < sender.lastRestartAt && sender.lastRestartAt <= p.At
	if !r.FromZero && !hasSenderRestarted {
		return nil
	}

	r.Since = st.absentUntil(p, r.Since)
	if isHeld {
		held.since = r.Since
	}
	return nil
}

// measuredSince returns Result.Since for a first point that is counted.
func (st *Stream) measuredSince(p Point, sender *cachedSender) int64 {
	// A series with a recent start of its own may belong to a short job. Other jobs may share its
	// identity, and their exports say nothing about it.
	isYoung := time.Duration(p.At-p.Start) <= MaxStartAge
	if !sender.hasExportedBefore(p) || isYoung && p.Start >= sender.firstPointAt {
		return p.Start
	}

	// The start time may be that of the process, but the sender's first scrape lacked the series.
	return st.absentUntil(p, max(p.Start, sender.firstPointAt))
}
