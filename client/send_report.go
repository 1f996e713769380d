package client

import (
	"slices"
	"time"
)

// queueDropReport queues d for the logger and OnDrop. The caller holds sender.mu.
func (s *sender) queueDropReport(d Dropped) {
	if s.reportingStopped {
		return // OnDrop is not called after Close has finished; Stats and Err still show the loss
	}
	if n := len(s.pendingDropReports); n > 0 {
		last := &s.pendingDropReports[n-1]
		same := last.Reason == d.Reason && last.Metric == d.Metric && last.Node == d.Node && last.Start.Equal(d.Start)
		if same || n >= maxDropReports {
			if !same {
				last.Metric, last.Node, last.Start = "", "", time.Time{}
			}
			last.Values += d.Values
			return
		}
	}
	s.pendingDropReports = append(s.pendingDropReports, d)
	s.startReporter()
}

// queueCoarsenReport queues w for the logger and OnCoarsen, merging it with a queued report of the
// same width. The caller holds sender.mu.
func (s *sender) queueCoarsenReport(w Coarsened) {
	if s.reportingStopped {
		return
	}
	i := slices.IndexFunc(s.pendingCoarsenReports, func(o Coarsened) bool { return o.Width == w.Width })
	if i < 0 {
		s.pendingCoarsenReports = append(s.pendingCoarsenReports, w)
	} else {
		o := &s.pendingCoarsenReports[i]
		o.Values += w.Values
		if w.From.Before(o.From) {
			o.From = w.From
		}
		if w.To.After(o.To) {
			o.To = w.To
		}
	}
	s.startReporter()
}

// startReporter starts a goroutine for deliverReports unless one is running. The caller holds
// sender.mu.
func (s *sender) startReporter() {
	if !s.reporterRunning && s.ctx.Err() == nil {
		s.reporterRunning = true
		s.wg.Go(s.deliverReports)
	}
}

// maxDropReports bounds the reports queued for OnDrop. Further losses are added to the last report.
const maxDropReports = 4096

// deliverReports passes the queued reports to the logger and the callbacks, which it calls without
// holding a lock.
func (s *sender) deliverReports() {
	for {
		s.mu.Lock()
		drops, coarsened := s.pendingDropReports, s.pendingCoarsenReports
		s.pendingDropReports, s.pendingCoarsenReports = nil, nil
		if len(drops) == 0 && len(coarsened) == 0 {
			s.reporterRunning = false
			s.mu.Unlock()
			return
		}
		s.mu.Unlock()
		for _, w := range coarsened {
			s.log.Warn("memory limit for unsent sketches reached, merging the oldest into coarser buckets",
				"width", w.Width, "from", w.From, "to", w.To, "values", w.Values)
			if s.options.OnCoarsen != nil {
				s.options.OnCoarsen(w)
			}
		}
		s.logDrops(drops)
		for _, d := range drops {
			if s.options.OnDrop != nil {
				s.options.OnDrop(d)
			}
		}
	}
}

// logDrops logs one line per reason.
func (s *sender) logDrops(drops []Dropped) {
	sums := make(map[string]Dropped)
	for _, d := range drops {
		sum, ok := sums[d.Reason]
		if !ok {
			sum = d
			sum.Values = 0
		}
		sum.Values += d.Values
		sums[d.Reason] = sum
	}
	for reason, sum := range sums {
		s.log.Warn("values lost", "reason", reason, "values", sum.Values,
			"first_metric", sum.Metric, "first_node", sum.Node, "error", sum.Err)
	}
}
