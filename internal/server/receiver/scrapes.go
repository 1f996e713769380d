package receiver

import (
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func sourceOf(p *intake.Point) stream.Source {
	return stream.Source{Sender: p.Stream.Sender.ID, Replica: p.Replica}
}

// isScraped reports whether a point shows a successful scrape or a cumulative export. An end marker
// does not, because Prometheus also sends one when a scrape fails.
func isScraped(p *intake.Point) bool { return p.Cumulative && !p.End && !p.Recheck }

// recordArrivals tells the monitor of the points of a request, and of their scrapes.
func (rc *Receiver) recordArrivals(points []intake.Point) {
	var previous *intake.Point
	for i := range points {
		p := &points[i]
		rc.monitor.RecordArrival(&p.Stream, &p.Point)
		if !isScraped(p) {
			continue
		}

		if previous == nil || p.At != previous.At || sourceOf(p) != sourceOf(previous) {
			rc.monitor.RecordScrapes(sourceOf(p), p.At, p.At)
		}
		previous = p
	}
}

// recordWaitingScrapes tells the monitor of the scrapes of classic histograms, whose points may follow much later.
func (rc *Receiver) recordWaitingScrapes(samples []assembly.Sample) {
	var previous stream.Source
	var previousAt int64
	for i := range samples {
		s := &samples[i]
		source := stream.Source{Sender: s.Series.Stream.Sender.ID, Replica: s.Series.Replica}
		if s.Part == assembly.Bucket && !s.Stale && (s.At != previousAt || source != previous) {
			rc.monitor.RecordScrapes(source, s.At, s.At)
			previous, previousAt = source, s.At
		}
	}
}

// knowsScrape reports whether the monitor knows that the source of p was scraped at a checkpoint's time.
func (rc *Receiver) knowsScrape(p *intake.Point, lastMs int64) bool {
	roundedUp := lastMs * int64(time.Millisecond)
	return roundedUp-rc.monitor.ScrapedUntil(sourceOf(p), roundedUp) < int64(time.Millisecond)
}

// recoverScrapes adds the scrapes that only the replicated state shows, given the updates'
// checkpoints. Without them, a series that appears just after a leader change would get a gap back
// to its sender's first scrape.
func (rc *Receiver) recoverScrapes(base window.Width, updates []*streamUpdate, checkpoints []storage.Mark) {
	for i, u := range updates {
		// Normally this leader has received the checkpoint's point, and need not decode it.
		p := &u.points[0]
		header, _ := stream.Split(checkpoints[i].Value)
		if !isScraped(p) || rc.knowsScrape(p, header.LastMs) {
			continue
		}

		replica, last := stream.LastScrapeOf(checkpoints[i].Value)
		source := stream.Source{Sender: p.Stream.Sender.ID, Replica: replica}
		earlier := last - int64(stream.AbsenceDelay)
		report := storage.SeriesReport{Metric: string(p.Metric), Node: p.Node, At: base.Floor(earlier / int64(time.Second))}
		switch {
		case last == 0:
		// The report is redundant if the series has been live since then, so there was no outage.
		case len(rc.Node.Store().NeededReports([]storage.SeriesReport{report})) == 0:
			rc.monitor.RecordScrapes(source, earlier, last)
		// A more recent scrape is left to the other series, which may have been live for longer.
		case p.At-last > int64(stream.AbsenceDelay):
			rc.monitor.RecordScrapes(source, last, last)
		}
	}
}
