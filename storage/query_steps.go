package storage

import "github.com/distributed-median-tracker/dmt/window"

// eachPoint goes through the rows of the group's metrics, result after result: row
// takes the buckets of one result, metric by metric, and t ends it. What is in
// memory is one bucket of each metric and what row keeps.
func (s *search) eachPoint(row func(bucketSource) error, t resultCollector) error {
	s.points = 0
	if s.query.Rolls() {
		return s.eachWindow(row, t)
	}
	s.span, s.step = s.covered, s.query.Step
	return s.eachStep(row, t.done)
}

// eachPointOf is eachPoint for a reader of some nodes. It skips the metrics that lack them.
func (s *search) eachPointOf(nodes []uint32, row func(bucketSource) error, t resultCollector) error {
	all := s.group.targets
	defer func() { s.group.targets = all }()
	s.group.targets = s.withAnyNode(all, nodes)
	return s.eachPoint(row, t)
}

// eachStep goes through the steps of the span at hand.
func (s *search) eachStep(row func(bucketSource) error, done func(nodes int) error) error {
	s.planCover()
	scans, err := s.newScans()
	if err != nil {
		return err
	}
	for {
		t, ok := earliest(scans)
		if !ok {
			return nil
		}
		s.resultSpan = s.resultSpanAt(t)
		if err := s.countPoint(); err != nil {
			return err
		}
		s.nodeSet.Reset()
		if err := s.readUntil(s.resultSpan.To, scans, row); err != nil {
			return err
		}
		if err := done(s.nodeSet.Count); err != nil {
			return err
		}
	}
}

// newScans returns scans of all metrics of the group through s.runs.
func (s *search) newScans() ([]bucketScan, error) {
	scans := make([]bucketScan, 0, len(s.group.targets))
	for _, t := range s.group.targets {
		c, err := s.newScan(t)
		if err == nil {
			err = s.countRow()
		}
		if err != nil {
			return nil, err
		}
		if c.ok {
			scans = append(scans, c)
		}
	}
	return scans, nil
}

// readUntil hands over the buckets that start before a time.
func (s *search) readUntil(to int64, scans []bucketScan, row func(bucketSource) error) error {
	for i := range scans {
		c := &scans[i]
		s.queryTarget = c.target
		for c.ok && c.Start < to {
			if err := row(c.bucketSource); err != nil {
				return err
			}
			if err := c.next(); err != nil {
				return err
			}
		}
	}
	return s.checkAborted(s.ctx)
}

// earliest returns the least start of the buckets that scans are at.
func earliest(scans []bucketScan) (int64, bool) {
	least, some := window.MaxTime, false
	for i := range scans {
		if scans[i].ok {
			least, some = min(least, scans[i].Start), true
		}
	}
	return least, some
}

// firstWindowStart returns where the first window of a step begins, or the span without
// any.
func (s *search) firstWindowStart() int64 {
	from := s.covered.From
	if s.query.Rolls() {
		s.query.Steps(s.resolver().splitsBucket).Windows(s.covered, s.query.Range, func(w window.Span) bool {
			first := s.resolver().alignOutward(w)
			if !first.Empty() {
				from = first.From
			}
			return first.Empty()
		})
	}
	return from
}
