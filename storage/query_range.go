package storage

import (
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxWindowSlices bounds the slices of one window, each of which holds a sketch: 5 KiB
	// if it is a usual one. Windows with more are read in several passes.
	maxWindowSlices = 1 << 11

	// maxHeldSlices bounds these sketches for all nodes that are answered at once, and
	// rollingNodes the nodes. More means fewer passes over the fleet's rows.
	maxHeldSlices = 1 << 13
	rollingNodes  = 1 << 6
)

// maxWindows bounds the windows that are looked at. It is more than MaxPoints
// since those that are widened to the same buckets are one point.
const maxWindows = 10 * window.MaxPoints

// resultCollector assigns the rows that were read to results and slices.
type resultCollector struct {
	// done says that the rows since the last call are all of a result, which has so many
	// nodes. Its span is search.at.
	done func(nodes int) error

	// slice says that the rows since the last call are the next slice of overlapping
	// windows. window completes the result that consists of the last so many slices.
	// Where both are nil, each window is read as a whole and ends with done.
	slice  func() error
	window func(slices, nodes int) error
}

// windowPass is consecutive windows whose rows are read in one scan. Neither end of a window
// lies before that of the previous one.
//
// The ends of all windows cut time into slices, so that each window is a row of whole
// slices. Each stored row belongs to one slice and is merged once.
//
//	windows  [-----------)
//	            [-----------)
//	               [-----------)
//	slices   [--|--|-----|--|--)
type windowPass struct {
	windows []window.Span
	slices  []window.Span // without the gaps between windows
	counts  []int         // by window: its slices
	runs    []window.Run  // the covers of the slices
}

// overlaps reports whether a slice belongs to several windows.
func (p *windowPass) overlaps() bool { return slices.Max(p.counts) > 1 }

// eachWindow goes through the windows of the steps, each of them widened to the
// buckets that are kept, as it would be if it were asked for alone. Neighbours
// that are widened to the same are one result.
func (s *search) eachWindow(row func(bucketSource) error, t resultCollector) error {
	for i := range s.passes {
		p := &s.passes[i]
		if t.window != nil || !p.overlaps() {
			if err := s.readPass(p, row, t); err != nil {
				return err
			}
			continue
		}
		for _, w := range p.windows {
			s.span, s.step = w, 0
			if err := s.eachStep(row, t.done); err != nil {
				return err
			}
		}
	}
	return nil
}

// readPass hands over the rows of a pass, slice by slice.
func (s *search) readPass(p *windowPass, row func(bucketSource) error, t resultCollector) error {
	s.runs = p.runs
	scans, err := s.newScans()
	if err != nil {
		return err
	}
	overlaps, next := p.overlaps(), 0
	var recent recentNodes
	for _, slice := range p.slices {
		s.nodeSet.Reset()
		if err := s.readUntil(slice.To, scans, row); err != nil {
			return err
		}
		recent.add(&s.nodeSet)
		if overlaps {
			if err := t.slice(); err != nil {
				return err
			}
		}
		for ; next < len(p.windows) && p.windows[next].To == slice.To; next++ {
			s.resultSpan = p.windows[next]
			nodes := recent.countInLast(p.counts[next])
			if nodes > 0 {
				s.points++
			}
			if overlaps {
				err = t.window(p.counts[next], nodes)
			} else {
				err = t.done(nodes)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// planWindows sets s.passes for a query with a range.
func (s *search) planWindows() error {
	windows, err := s.windows()
	if err != nil {
		return err
	}
	for len(windows) > 0 {
		n := 1
		for n < len(windows) && windows[n].From >= windows[n-1].From && windows[n].To >= windows[n-1].To {
			n++
		}
		p := newPass(windows[:n])
		if most := s.db.batching.windowSlices; slices.Max(p.counts) > most {
			n = max(1, most/2) // each window adds two ends
			p = newPass(windows[:n])
		}
		s.step = 0
		for _, s.span = range p.slices {
			p.runs = s.appendCover(p.runs)
		}
		s.passes, windows = append(s.passes, p), windows[n:]
	}
	return nil
}

// newPass cuts windows into slices.
func newPass(windows []window.Span) windowPass {
	ends := make([]int64, 0, 2*len(windows))
	for _, w := range windows {
		ends = append(ends, w.From, w.To)
	}
	slices.Sort(ends)
	ends = slices.Compact(ends)
	p := windowPass{windows: windows, counts: make([]int, len(windows))}
	for i, w := range windows {
		first, _ := slices.BinarySearch(ends, w.From)
		last, _ := slices.BinarySearch(ends, w.To)
		p.counts[i] = last - first
	}
	for i := range len(ends) - 1 {
		for windows[0].To <= ends[i] {
			windows = windows[1:]
		}
		if windows[0].From <= ends[i] {
			p.slices = append(p.slices, window.Span{From: ends[i], To: ends[i+1]})
		}
	}
	return p
}

// windows returns the windows of the steps, widened.
func (s *search) windows() ([]window.Span, error) {
	if s.explicit != nil {
		return s.explicit.outerWindows(), nil
	}
	step := window.Width(s.query.Step / time.Second)
	if s.covered.Outward(step).Seconds()/int64(step) > maxWindows {
		return nil, limitExceeded("step", window.MaxPoints, "points")
	}
	var list []window.Span
	resolution := s.resolver()
	s.query.Steps(resolution.splitsBucket).Windows(s.covered, s.query.Range, func(w window.Span) bool {
		w = resolution.alignOutward(w)
		if !w.Empty() && (len(list) == 0 || w != list[len(list)-1]) {
			list = append(list, w)
		}
		return len(list) <= window.MaxPoints
	})
	if len(list) > window.MaxPoints {
		return nil, limitExceeded("step", window.MaxPoints, "points")
	}
	return list, nil
}

// nextNodeBatchSize returns for how many nodes of the group at hand to answer next.
func (s *search) nextNodeBatchSize() int {
	most := maxNodesPerScan
	for i := range s.passes {
		most = min(most, rollingNodes, maxHeldSlices/slices.Max(s.passes[i].counts))
	}
	if s.explicit != nil {
		most = min(most, s.db.batching.partEstimates/(len(s.explicit.stored)*s.query.Estimates()))
	}
	if s.streamer != nil {
		most = s.streamer.nextNodeBatchSize(most, s.group.points*s.query.Estimates())
	}
	return max(1, most)
}
