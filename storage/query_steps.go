package storage

import "github.com/distributed-median-tracker/dmt/window"

// eachPoint goes through the rows of the group's metrics, result after result: row
// takes the buckets of one result, metric by metric, and t ends it. What is in
// memory is one bucket of each metric and what row keeps.
func (s *search) eachPoint(row func(source) error, t collector) error {
	s.points = 0
	if s.query.Rolls() {
		return s.eachWindow(row, t)
	}
	s.span, s.step = s.covered, s.query.Step
	return s.eachStep(row, t.done)
}

// eachPointOf is eachPoint for a reader of some nodes. It skips the metrics that lack them.
func (s *search) eachPointOf(nodes []uint32, row func(source) error, t collector) error {
	all := s.group.targets
	defer func() { s.group.targets = all }()
	s.group.targets = s.withAnyNode(all, nodes)
	return s.eachPoint(row, t)
}

// eachStep goes through the steps of the span at hand.
func (s *search) eachStep(row func(source) error, done func(nodes int) error) error {
	s.plan()
	scans, err := s.scans()
	if err != nil {
		return err
	}
	for {
		t, ok := earliest(scans)
		if !ok {
			return nil
		}
		s.at = s.interval(t)
		if err := s.countPoint(); err != nil {
			return err
		}
		s.nodeSet.Reset()
		if err := s.readUntil(s.at.To, scans, row); err != nil {
			return err
		}
		if err := done(s.nodeSet.Count); err != nil {
			return err
		}
	}
}

// scans returns scans of all metrics of the group through s.runs.
func (s *search) scans() ([]scan, error) {
	scans := make([]scan, 0, len(s.group.targets))
	for _, t := range s.group.targets {
		c, err := s.scan(t)
		if err == nil {
			err = s.tick()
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
func (s *search) readUntil(to int64, scans []scan, row func(source) error) error {
	for i := range scans {
		c := &scans[i]
		s.target = c.target
		for c.ok && c.Start < to {
			if err := row(c.source); err != nil {
				return err
			}
			if err := c.next(); err != nil {
				return err
			}
		}
	}
	return s.alive(s.ctx)
}

// earliest returns the least start of the buckets that scans are at.
func earliest(scans []scan) (int64, bool) {
	least, some := window.MaxTime, false
	for i := range scans {
		if scans[i].ok {
			least, some = min(least, scans[i].Start), true
		}
	}
	return least, some
}

// reached returns where the first window of a step begins, or the span without
// any.
func (s *search) reached() int64 {
	from := s.covered.From
	if s.query.Rolls() {
		s.query.Steps(s.resolution().inside).Windows(s.covered, s.query.Range, func(w window.Span) bool {
			first := s.resolution().outward(w)
			if !first.Empty() {
				from = first.From
			}
			return first.Empty()
		})
	}
	return from
}
