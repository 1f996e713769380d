package client

import (
	"slices"
	"time"
)

// queueDropReport queues d for the logger and OnDrop. The caller holds Client.mu.
func (c *Client) queueDropReport(d Dropped) {
	if c.reportsClosed {
		return // Close has finished; Stats and Err still show the loss
	}
	if n := len(c.pendingDrops); n > 0 {
		last := &c.pendingDrops[n-1]
		same := last.Reason == d.Reason && last.Metric == d.Metric && last.Node == d.Node && last.Start.Equal(d.Start)
		if same || n >= maxDropReports {
			if !same {
				last.Metric, last.Node, last.Start = "", "", time.Time{}
			}
			last.Values += d.Values
			return
		}
	}
	c.pendingDrops = append(c.pendingDrops, d)
	c.startReporter()
}

// queueCoarsenReport queues w for the logger and OnCoarsen, merging it with a queued report of the
// same width. The caller holds Client.mu.
func (c *Client) queueCoarsenReport(w Coarsened) {
	if c.reportsClosed {
		return
	}
	i := slices.IndexFunc(c.pendingCoarsened, func(o Coarsened) bool { return o.Width == w.Width })
	if i < 0 {
		c.pendingCoarsened = append(c.pendingCoarsened, w)
	} else {
		o := &c.pendingCoarsened[i]
		o.Values += w.Values
		if w.From.Before(o.From) {
			o.From = w.From
		}
		if w.To.After(o.To) {
			o.To = w.To
		}
	}
	c.startReporter()
}

// startReporter starts a goroutine for deliverReports unless one is running. The caller holds
// Client.mu.
func (c *Client) startReporter() {
	if !c.reporting && c.ctx.Err() == nil {
		c.reporting = true
		c.wg.Go(c.deliverReports)
	}
}

// maxDropReports bounds the reports queued for OnDrop. Further losses are added to the last report.
const maxDropReports = 4096

// deliverReports passes the queued reports to the logger and the callbacks, which it calls without
// holding a lock.
func (c *Client) deliverReports() {
	for {
		c.mu.Lock()
		drops, widened := c.pendingDrops, c.pendingCoarsened
		c.pendingDrops, c.pendingCoarsened = nil, nil
		if len(drops) == 0 && len(widened) == 0 {
			c.reporting = false
			c.mu.Unlock()
			return
		}
		c.mu.Unlock()
		for _, w := range widened {
			c.log.Warn("memory limit for unsent sketches reached, merging the oldest into coarser buckets",
				"width", w.Width, "from", w.From, "to", w.To, "values", w.Values)
			if c.options.OnCoarsen != nil {
				c.options.OnCoarsen(w)
			}
		}
		c.logDrops(drops)
		for _, d := range drops {
			if c.options.OnDrop != nil {
				c.options.OnDrop(d)
			}
		}
	}
}

// logDrops logs one line per reason.
func (c *Client) logDrops(drops []Dropped) {
	sums := make(map[string]Dropped)
	for _, d := range drops {
		s, ok := sums[d.Reason]
		if !ok {
			s = d
			s.Values = 0
		}
		s.Values += d.Values
		sums[d.Reason] = s
	}
	for reason, s := range sums {
		c.log.Warn("values lost", "reason", reason, "values", s.Values,
			"first_metric", s.Metric, "first_node", s.Node, "error", s.Err)
	}
}
