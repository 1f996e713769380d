package assembly

import (
	"cmp"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

// Estimated sizes in bytes. TestAssembler_EstimatesItsMemory compares them with the heap.
const (
	histogramBytes    = 800 // one histogram, its map entries, and one sameNameHistograms struct
	scrapeBytes       = 88
	bucketSeriesBytes = 40
	sampleBytes       = 24
)

// maxCachedSums limits the cache of _sum and _count samples whose histogram is not in memory. The cache
// consists of two maps, and each may hold this many pairs, about 5 MiB. A cached sum is needed
// only at a histogram's first scrape, for the few seconds until the buckets arrive. With a smaller
// limit, more first scrapes lack their sum.
const maxCachedSums = 1 << 15

func (a *Assembler) maxBytes() int { return cmp.Or(a.MaxBytes, DefaultMaxBytes) }

// admitsSample reports whether there is room for a sample of h, which is nil for a new histogram.
// The shard that is furthest ahead is stopped first. The remaining memory lets the other shards
// catch up with it, which completes the pending scrapes and frees their memory.
func (a *Assembler) admitsSample(h *histogram, at int64, startsScrape, isLagging bool) bool {
	switch {
	case !startsScrape:
		return a.busyBytes < a.maxBytes() || h.hasRoomInScrape(at)
	case h != nil && len(h.pendingScrapes) >= 2*maxPendingScrapes:
		return false // this request ends by resolving the older half, so its retry makes progress
	case isLagging:
		return a.busyBytes < a.maxBytes()/8*7
	}
	return a.busyBytes < a.maxBytes()/8*5
}

// hasRoomInScrape reports whether the memory for a sample at the given time is already allocated.
// Rejecting such a sample would only keep its scrape from completing.
func (h *histogram) hasRoomInScrape(at int64) bool {
	sc := h.scrapeAt(at)
	return sc != nil && len(sc.samples) < cap(sc.samples)
}

// countLaggingSamples returns the length of the part of a request that other shards have overtaken.
// All shards send in the order of scraping. So that part ends with the last sample of a scrape of
// which the target has already delivered some samples.
func (a *Assembler) countLaggingSamples(samples []Sample) int {
	n := len(samples)
	for n > 0 && samples[n-1].At > a.newestScrapeAtByTarget[samples[n-1].Series.targetID()] {
		n--
	}
	return n
}

// evictAndReportSize evicts idle histograms until the estimated memory is within the limit, records
// the result in b, and returns b. It never evicts a histogram that holds scrapes.
func (a *Assembler) evictAndReportSize(b *Batch) *Batch {
	for a.sizeBytes > a.maxBytes() && a.idleHistograms.first != nil {
		a.removeHistogram(a.idleHistograms.first)
		b.Events[Evicted]++
	}
	b.SizeBytes = a.sizeBytes
	return b
}

func (sc *scrape) sizeBytes() int { return scrapeBytes + cap(sc.samples)*sampleBytes }

// updateSize updates the memory estimate after h has changed, which only a busy histogram does.
func (a *Assembler) updateSize(h *histogram) {
	size := histogramBytes + len(h.Metric) + len(h.Node) + cap(h.expectedSeries)*bucketSeriesBytes + h.scrapesBytes
	a.sizeBytes += size - h.sizeBytes
	a.busyBytes += size - h.sizeBytes
	h.sizeBytes = size
}

// updateSizeAndIdleState updates the memory estimate of h, and moves h to the idle list if it has no
// scrapes left.
func (a *Assembler) updateSizeAndIdleState(h *histogram) {
	a.updateSize(h)
	if len(h.pendingScrapes)+len(h.readyScrapes) == 0 {
		a.moveToList(&a.idleHistograms, h)
	}
}

// histogramList is a doubly linked list. Each request moves histograms between two lists, for which
// container/list would allocate.
type histogramList struct{ first, last *histogram }

// moveToList moves h to the end of list l, unless h is already in l.
func (a *Assembler) moveToList(l *histogramList, h *histogram) {
	if h.list == l {
		return
	}
	if h.list != nil {
		h.unlink()
	}
	if l == &a.busyHistograms {
		a.busyBytes += h.sizeBytes
	} else {
		a.busyBytes -= h.sizeBytes
	}
	if l.last == nil {
		l.first = h
	} else {
		l.last.next = h
	}
	h.list, h.previous, l.last = l, l.last, h
}

// unlink removes h from its list.
func (h *histogram) unlink() {
	if h.previous == nil {
		h.list.first = h.next
	} else {
		h.previous.next = h.next
	}
	if h.next == nil {
		h.list.last = h.previous
	} else {
		h.next.previous = h.previous
	}
	h.list, h.previous, h.next = nil, nil, nil
}

// removeHistogram removes an idle histogram.
func (a *Assembler) removeHistogram(h *histogram) {
	if a.newestScrapeAtByTarget[h.targetID()] <= h.lastResolvedScrapeAt {
		delete(a.newestScrapeAtByTarget, h.targetID())
	}
	h.unlink()
	a.index.set(h, LabelsHash{})
	a.removeFromSameNameSet(h)
	delete(a.histogramsByID, h.id())
	a.sizeBytes -= h.sizeBytes
}

// orphanSumCache holds _sum, _count and _gcount samples whose name is not known to have buckets. Most
// of these samples belong to summaries and counters, so the cache has its own limit, never displaces
// a histogram, and is not in the pending list.
//
// The cache consists of two maps. When the newer map is full, the older map is dropped and an empty
// one is started.
type orphanSumCache struct {
	newerGeneration, olderGeneration map[cachedSumID]cachedSumAndCount
}

type cachedSumID struct {
	streamKey   stream.Key
	replicaHash uint64
	// timestamp of the samples, or 0 in an entry that only marks the histogram as a gauge
	// histogram
	sampleAt int64
}

// cachedSumAndCount holds the _sum and the _count of one scrape, so that a summary takes one entry.
type cachedSumAndCount [2]struct {
	value   float64
	part    Part // Bucket if the sample is missing
	isStale bool
}

func (o *orphanSumCache) add(s *Sample) {
	if o.newerGeneration == nil || len(o.newerGeneration) >= maxCachedSums {
		o.newerGeneration, o.olderGeneration = make(map[cachedSumID]cachedSumAndCount), o.newerGeneration
	}
	at := s.At
	if s.Part == GaugeMark {
		at = 0
	}
	entry := o.take(s.Series, at)
	slot := &entry[0]
	if s.Part == Count {
		slot = &entry[1]
	}
	slot.value, slot.part, slot.isStale = s.Value, s.Part, s.Stale
	o.newerGeneration[cachedSumID{s.Series.Stream.Key, s.Series.Replica, at}] = entry
}

// take removes and returns the cached samples of one scrape.
func (o *orphanSumCache) take(s *Series, at int64) cachedSumAndCount {
	id := cachedSumID{s.Stream.Key, s.Replica, at}
	for _, generation := range []map[cachedSumID]cachedSumAndCount{o.newerGeneration, o.olderGeneration} {
		if entry, ok := generation[id]; ok {
			delete(generation, id)
			return entry
		}
	}
	return cachedSumAndCount{}
}

func (o *orphanSumCache) takeGaugeMark(s *Series) bool { return o.take(s, 0)[0].part == GaugeMark }
