package assembly

import (
	"cmp"
	"container/list"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Estimated sizes in bytes. TestAssembler_EstimatesItsMemory compares them with the heap.
const (
	histogramBytes = 640 // with its entries in maps and lists, and a group of its own
	scrapeBytes    = 112
	edgeBytes      = 48
	valueBytes     = 24
)

// maxOrphans bounds each of the two generations of orphans, to about 4 MiB. An orphan is
// needed for a few seconds, and only at the first scrape of a histogram. With fewer, more
// first scrapes lack their sum.
const maxOrphans = 1 << 15

func (a *Assembler) maxBytes() int { return cmp.Or(a.MaxBytes, DefaultMaxBytes) }

// openLimit is the size up to which new histograms and scrapes are admitted. The rest is
// kept for completing the admitted scrapes.
func (a *Assembler) openLimit() int { return a.maxBytes() / 8 * 7 }

// makeRoom evicts idle histograms until the size is below limit, and reports whether it is.
// Histograms with scrapes stay: under a steady overload, evicting them would keep every
// scrape from reaching the end of its waiting time.
func (a *Assembler) makeRoom(limit int) bool {
	for a.sizeBytes >= limit && a.idle.Len() > 0 {
		a.remove(histogramOf(a.idle.Front()))
		a.events[Evicted]++
	}
	return a.sizeBytes < limit
}

func (a *Assembler) overflow(now time.Time) {
	a.events[Overflow]++
	a.overflowed = now
}

// resize updates the estimate after a change of h.
func (a *Assembler) resize(h *histogram) {
	size := histogramBytes + len(h.Metric) + len(h.Node) + cap(h.edges)*edgeBytes
	for _, scrapes := range [][]*scrape{h.pending, h.ready} {
		for _, c := range scrapes {
			size += scrapeBytes + cap(c.values)*valueBytes
		}
	}
	a.sizeBytes += size - h.sizeBytes
	h.sizeBytes = size
}

// settle is resize for a busy histogram that may have become idle.
func (a *Assembler) settle(h *histogram) {
	a.resize(h)
	if len(h.pending)+len(h.ready) == 0 {
		a.moveTo(&a.idle, h)
	}
}

// moveTo puts h at the end of a list, unless it is in that list.
func (a *Assembler) moveTo(l *list.List, h *histogram) {
	if h.list == l {
		return
	}
	if h.list != nil {
		h.list.Remove(h.element)
	}
	h.list, h.element = l, l.PushBack(h)
}

func histogramOf(e *list.Element) *histogram {
	h, _ := e.Value.(*histogram)
	return h
}

func (a *Assembler) remove(h *histogram) {
	h.list.Remove(h.element)
	a.leave(h)
	delete(a.histograms, h.id())
	a.sizeBytes -= h.sizeBytes
}

// orphans holds sums and gauge marks of histograms that are not in memory. Most of them
// belong to summaries and counters, so they have a bound of their own and never displace
// a histogram. When the newer generation is full, it replaces the older one.
type orphans struct{ newer, older map[orphanID]orphan }

type orphanID struct {
	key     stream.Key
	replica uint64
	at      int64 // 0 for a gauge mark
}

type orphan struct {
	value float64
	stale bool
}

func (o *orphans) add(s *Sample) {
	if o.newer == nil || len(o.newer) >= maxOrphans {
		o.newer, o.older = make(map[orphanID]orphan), o.newer
	}
	id := orphanID{s.Series.Stream.Key, s.Series.Replica, s.At}
	if s.Part == GaugeMark {
		id.at = 0
	}
	o.newer[id] = orphan{s.Value, s.Stale}
}

func (o *orphans) find(s *Series, at int64) (orphan, bool) {
	id := orphanID{s.Stream.Key, s.Replica, at}
	found, ok := o.newer[id]
	if !ok {
		found, ok = o.older[id]
	}
	return found, ok
}

// sum returns the sum of the scrape that another sample belongs to.
func (o *orphans) sum(other *Sample) (Sample, bool) {
	found, ok := o.find(other.Series, other.At)
	return Sample{Series: other.Series, Part: Sum, Stale: found.stale, Value: found.value, At: other.At}, ok
}

func (o *orphans) isGauge(s *Series) bool {
	_, ok := o.find(s, 0)
	return ok
}
