package assembly

import (
	"cmp"
	"container/list"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// No sample says how many buckets its histogram has, and any subset of them that includes
// +Inf looks like a whole histogram. So each histogram keeps a layout, the edges that its
// scrapes are expected to have, and its scrapes are judged against it, oldest first.

const (
	// settleTime is how long a scrape with a new layout must get no sample until it is taken
	// for complete. Prometheus holds a sample for up to 5 s (batch_send_deadline). A longer
	// time delays first values; a shorter one takes partial scrapes for complete ones.
	settleTime = 10 * time.Second

	// partialWait is how long a scrape waits for expected buckets, or for a later scrape that
	// covers it. It must exceed the scrape interval, or a leader change leaves coarse ranges.
	// A longer time delays values when buckets disappear without stale markers.
	partialWait = 2 * time.Minute

	// maxEdges bounds the layout of one histogram, and with it the work for one sample.
	// Further edges are dropped, which leaves a true but coarser histogram.
	maxEdges = 2048

	// maxPending bounds the waiting scrapes of one histogram. Beyond it the sender must wait.
	// It holds the two hours that Prometheus sends after an outage, at an interval of 15 s.
	maxPending = 512

	// maxCount is the greatest count that package stream takes.
	maxCount = 1 << 62
)

var (
	totalEdge = math.Inf(1)

	// sumEdge stands for the sum, which comes and goes like a bucket.
	sumEdge = math.Inf(-1)
)

// histogram is the state of one Series. Times of type int64 are sample times.
type histogram struct {
	Series
	group *group

	edges    []edge // the layout, ascending
	layoutAt int64  // time of the last scrape that has replaced the layout

	pending    []*scrape // not yet judged, ascending
	ready      []*scrape // released but not committed, ascending
	committing int       // number of ready scrapes that are in a batch

	first, newest int64 // times of samples other than stale markers
	released      int64 // time of the newest scrape that has left pending
	settled       bool  // the layout is that of a released scrape
	committed     bool  // a point other than a provisional one was committed, or a checkpoint was found
	gauge         bool

	touched   time.Time
	lastAdd   uint64 // Assembler.adds at its last sample
	list      *list.List
	element   *list.Element
	sizeBytes int
}

// edge is one series of a histogram.
type edge struct {
	le     float64
	since  int64     // time of its oldest sample; 0 if it is from the checkpoint
	newest int64     // time of its newest sample
	heard  time.Time // when that sample arrived
}

// scrape holds the samples of a histogram at one time.
type scrape struct {
	start, at       int64
	values          []value   // ascending
	opened, updated time.Time // when its first sample arrived, and when settleTime last began

	offered     int  // number of values in its last provisional copy
	provisional bool // it is such a copy
}

type value struct {
	le, v float64
	stale bool
}

// expect sets the layout from a checkpoint. That omits edges between empty buckets, so the
// first scrape still waits for settleTime.
func (h *histogram) expect(stored stream.Layout) {
	h.committed = true
	if stored.HasSum {
		h.edges = append(h.edges, edge{le: sumEdge})
	}
	for _, le := range stored.Edges[:min(len(stored.Edges), maxEdges)] {
		h.edges = append(h.edges, edge{le: le})
	}
	h.edges = append(h.edges, edge{le: totalEdge})
}

func (h *histogram) findEdge(le float64) (int, bool) {
	i := sort.Search(len(h.edges), func(i int) bool { return h.edges[i].le >= le })
	return i, i < len(h.edges) && h.edges[i].le == le
}

func (h *histogram) findScrape(at int64) (int, bool) {
	return slices.BinarySearchFunc(h.pending, at, func(c *scrape, at int64) int { return cmp.Compare(c.at, at) })
}

func (h *histogram) scrapeAt(at int64) *scrape {
	if i, found := h.findScrape(at); found {
		return h.pending[i]
	}
	return nil
}

// add records a bucket or a sum. It returns false if there are too many edges.
func (h *histogram) add(s *Sample, now time.Time) bool {
	le := s.Edge
	if s.Part == Sum {
		le = sumEdge
	}
	// A sample that is too late for its scrape still shows that the layout was incomplete.
	if !s.Stale && s.At >= h.layoutAt && !h.observe(le, s.At, now) {
		return false
	}
	if s.At <= h.released {
		return true
	}
	i, found := h.findScrape(s.At)
	if !found {
		h.pending = slices.Insert(h.pending, i, &scrape{at: s.At, values: make([]value, 0, len(h.edges)), opened: now})
	}
	c := h.pending[i]
	if le == totalEdge {
		c.start = s.Start
	}
	return c.add(value{le, s.Value, s.Stale}, now)
}

// observe notes that an edge exists at a time. It returns false if there are too many edges.
func (h *histogram) observe(le float64, at int64, now time.Time) bool {
	i, found := h.findEdge(le)
	if !found {
		if len(h.edges) >= maxEdges && !math.IsInf(le, 0) {
			return false
		}
		h.edges = slices.Insert(h.edges, i, edge{le: le, since: at})
	}
	e, g := &h.edges[i], h.group
	if e.newest == 0 && at > h.first && h.first == g.first && le != sumEdge {
		g.torn = max(g.torn, at)
	}
	if e.since = min(e.since, at); at > e.newest {
		e.newest, e.heard = at, now
	}
	h.first, h.newest, g.first = min(h.first, at), max(h.newest, at), min(g.first, at)
	return true
}

func (c *scrape) find(le float64) (int, bool) {
	i := sort.Search(len(c.values), func(i int) bool { return c.values[i].le >= le })
	return i, i < len(c.values) && c.values[i].le == le
}

// add returns false if there are too many values.
func (c *scrape) add(v value, now time.Time) bool {
	switch i, found := c.find(v.le); {
	case !found && len(c.values) >= 2*maxEdges && v.le != totalEdge: // stale markers are not in the layout
		return false
	case !found:
		c.values, c.updated = slices.Insert(c.values, i, v), now
	case c.values[i].stale: // le="1" ends when le="1.0" begins
		c.values[i] = v
	}
	return true
}

// live returns the value at an edge, unless it is missing or a stale marker.
func (c *scrape) live(le float64) (float64, bool) {
	if i, found := c.find(le); found && !c.values[i].stale {
		return c.values[i].v, true
	}
	return 0, false
}

// ends reports whether the histogram has disappeared.
func (c *scrape) ends() bool {
	i, found := c.find(totalEdge)
	return found && c.values[i].stale
}

// lacks reports whether c should have a sample of e, and has none.
func (c *scrape) lacks(e edge) bool {
	_, found := c.find(e.le)
	return !found && e.since <= c.at
}

// advance moves scrapes from pending to ready, or discards them, until one has to wait. A
// change of layout is accepted only if the stalls are known, and not nil.
func (h *histogram) advance(s stalls, now time.Time, events *[Events]uint64) {
	for len(h.pending) > 0 {
		c := h.pending[0]
		event, ok := Complete, c.ends()
		if !ok {
			if event, ok = h.judge(c, s, now); !ok {
				return
			}
			event = c.check(event)
			events[event]++
		}
		h.pending, h.released = dropFirst(h.pending, 1), c.at
		if event == Complete || event == Partial {
			h.ready = append(h.ready, c)
		}
	}
}

// judge returns Complete, Partial or Skipped for the oldest scrape, or false if it must wait.
func (h *histogram) judge(c *scrape, s stalls, now time.Time) (Event, bool) {
	if h.changesLayout(c) {
		if s.affects(h, c) && now.Sub(c.opened) < partialWait {
			c.updated = now // the lagging shard may need several requests to catch up
		}
		if s == nil || now.Sub(c.updated) < settleTime || h.isLagging(c, now) {
			return 0, false
		}
		if h.isTorn(c) {
			return Skipped, true
		}
		h.replaceLayout(c)
		return Complete, true
	}
	if h.isComplete(c) {
		return Complete, true
	}
	// A shard sends the samples of a series in order. Once a later scrape is complete, the
	// missing samples are lost.
	later := slices.IndexFunc(h.pending, h.isComplete)
	if later < 0 {
		if now.Sub(c.opened) < partialWait || h.isLagging(c, now) {
			return 0, false
		}
		h.dropEdgesBefore(c.at)
		later = slices.IndexFunc(h.pending[1:], h.isComplete) + 1
	}
	if later > 0 && h.pending[later].covers(c) {
		return Skipped, true
	}
	return Partial, true
}

// isComplete reports whether c has a sample of +Inf and of each expected edge.
func (h *histogram) isComplete(c *scrape) bool {
	_, found := c.find(totalEdge)
	return found && !slices.ContainsFunc(h.edges, c.lacks)
}

// changesLayout reports whether the layout cannot tell if c is complete: because c is the
// first scrape, brings new edges, or ends some.
func (h *histogram) changesLayout(c *scrape) bool {
	if _, ok := c.live(totalEdge); !ok {
		return false
	}
	if !h.settled {
		return !slices.ContainsFunc(h.edges, func(e edge) bool { return e.since == 0 && c.lacks(e) })
	}
	return slices.ContainsFunc(h.edges, func(e edge) bool { return e.since == c.at }) ||
		slices.ContainsFunc(c.values, func(v value) bool { return v.stale })
}

// isTorn reports whether c is a first scrape that the next one shows to be partial, and covers.
// The first scrape of a group is needed all the same, as a baseline that it still lacks.
func (h *histogram) isTorn(c *scrape) bool {
	if h.settled || len(h.pending) < 2 || !h.committed && !h.group.inherited && h.first == h.group.first {
		return false
	}
	next := h.pending[1]
	return len(next.values) > len(c.values) && h.isComplete(next) && next.covers(c)
}

// isLagging reports whether a series that c lacks is still delivering older scrapes.
func (h *histogram) isLagging(c *scrape, now time.Time) bool {
	return slices.ContainsFunc(h.edges, func(e edge) bool {
		return e.newest < c.at && e.heard.After(c.opened) && now.Sub(e.heard) < partialWait && c.lacks(e)
	})
}

func (h *histogram) replaceLayout(c *scrape) {
	h.dropEdgesBefore(c.at)
	h.settled, h.layoutAt = true, c.at
}

// dropEdgesBefore removes the edges that have no sample at or after a time.
func (h *histogram) dropEdgesBefore(at int64) {
	h.edges = slices.DeleteFunc(h.edges, func(e edge) bool { return e.newest < at })
}

// covers reports whether c contains all values of an earlier scrape. It does not if the
// process has restarted or ended in between.
func (c *scrape) covers(earlier *scrape) bool {
	if c.ends() || earlier.start != 0 && c.start > earlier.start {
		return false
	}
	return !slices.ContainsFunc(earlier.values, func(old value) bool {
		v, ok := c.live(old.le)
		return ok && !old.stale && old.le != sumEdge && v < old.v
	})
}

// check returns the event for a scrape that was judged, in view of its counts.
func (c *scrape) check(judged Event) Event {
	if judged == Skipped {
		return judged
	}
	if _, ok := c.live(totalEdge); !ok {
		return Incomplete
	}
	below := 0.0
	for _, v := range c.values {
		if v.stale || v.le == sumEdge {
			continue
		}
		if v.v != math.Trunc(v.v) || v.v < below || v.v > maxCount {
			return Invalid
		}
		below = v.v
	}
	return judged
}

// point converts a released scrape.
func (h *histogram) point(c *scrape, appeared int64) intake.Point {
	p := stream.Point{At: c.at, Cumulative: true, Replica: h.Replica, Classic: true, Provisional: c.provisional, End: c.ends()}
	if !p.End {
		p.Start, p.Appeared, p.Explicit = c.start, appeared, c.buckets()
	}
	return intake.Point{Metric: h.Metric, Node: h.Node, Stream: h.Stream, Point: p}
}

func (c *scrape) buckets() *sketch.Explicit {
	e := &sketch.Explicit{Edges: make([]float64, 0, len(c.values)), Counts: make([]uint64, 0, len(c.values))}
	var below uint64
	for _, v := range c.values {
		switch {
		case v.stale:
		case v.le == sumEdge:
			e.Sum = intake.Finite(v.v)
		default:
			if v.le != totalEdge {
				e.Edges = append(e.Edges, v.le)
			}
			e.Counts, below = append(e.Counts, uint64(v.v)-below), uint64(v.v)
		}
	}
	return e
}

// dropFirst removes the first n scrapes, and frees the slice when it becomes empty.
func dropFirst(scrapes []*scrape, n int) []*scrape {
	if n == len(scrapes) {
		return nil
	}
	return slices.Delete(scrapes, 0, n)
}
