package assembly

import (
	"cmp"
	"container/list"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/stream"
)

// Estimated sizes in bytes. TestAssembler_EstimatesItsMemory compares them with the heap.
const (
	histogramBytes    = 640 // one histogram, its map and list entries, and one sameNameHistograms struct
	scrapeBytes       = 112
	bucketSeriesBytes = 48
	sampleBytes       = 24
)

// maxCachedSums limits the cache of _sum samples whose histogram is not in memory. The cache
// consists of two maps, and each may hold this many samples, about 4 MiB. A cached sum is needed
// only at a histogram's first scrape, for the few seconds until the buckets arrive. With a smaller
// limit, more first scrapes lack their sum.
const maxCachedSums = 1 << 15

func (a *Assembler) maxBytes() int { return cmp.Or(a.MaxBytes, DefaultMaxBytes) }

// admissionLimitBytes returns the memory use up to which new histograms and scrapes are admitted.
// The remaining eighth is reserved for completing admitted scrapes.
func (a *Assembler) admissionLimitBytes() int { return a.maxBytes() / 8 * 7 }

// evictUntilBelow evicts idle histograms until the estimated memory is below limit, and reports
// whether it succeeded. It never evicts a histogram that holds scrapes. Otherwise a sustained
// overload would evict every scrape before it was ready.
func (a *Assembler) evictUntilBelow(limit int) bool {
	for a.sizeBytes >= limit && a.idleHistograms.Len() > 0 {
		a.removeHistogram(histogramOf(a.idleHistograms.Front()))
		a.eventCounts[Evicted]++
	}
	return a.sizeBytes < limit
}

func (a *Assembler) recordDroppedSample(now time.Time) {
	a.eventCounts[Overflow]++
	a.lastSampleDroppedAt = now
}

// updateSize updates the memory estimate after h has changed.
func (a *Assembler) updateSize(h *histogram) {
	size := histogramBytes + len(h.Metric) + len(h.Node) + cap(h.expectedSeries)*bucketSeriesBytes
	for _, scrapes := range [][]*scrape{h.pendingScrapes, h.readyScrapes} {
		for _, sc := range scrapes {
			size += scrapeBytes + cap(sc.samples)*sampleBytes
		}
	}
	a.sizeBytes += size - h.sizeBytes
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

// moveToList moves h to the end of list l, unless h is already in l.
func (a *Assembler) moveToList(l *list.List, h *histogram) {
	if h.idleOrBusyList == l {
		return
	}
	if h.idleOrBusyList != nil {
		h.idleOrBusyList.Remove(h.listElement)
	}
	h.idleOrBusyList, h.listElement = l, l.PushBack(h)
}

func histogramOf(e *list.Element) *histogram {
	h, _ := e.Value.(*histogram)
	return h
}

func (a *Assembler) removeHistogram(h *histogram) {
	h.idleOrBusyList.Remove(h.listElement)
	a.removeFromSameNameSet(h)
	delete(a.histogramsByID, h.id())
	a.sizeBytes -= h.sizeBytes
}

// orphanSumCache holds _sum and _gcount samples whose histogram is not in memory. Most of these
// samples belong to summaries and counters, so the cache has its own limit and never displaces a
// histogram.
//
// The cache consists of two maps. When the newer map is full, the older map is dropped and an empty
// one is started.
type orphanSumCache struct {
	newerGeneration, olderGeneration map[cachedSumID]cachedSumSample
}

type cachedSumID struct {
	streamKey   stream.Key
	replicaHash uint64
	// timestamp of a _sum sample, or 0 in an entry that only marks the histogram as a gauge
	// histogram
	sampleAt int64
}

type cachedSumSample struct {
	value   float64
	isStale bool
}

func (o *orphanSumCache) add(s *Sample) {
	if o.newerGeneration == nil || len(o.newerGeneration) >= maxCachedSums {
		o.newerGeneration, o.olderGeneration = make(map[cachedSumID]cachedSumSample), o.newerGeneration
	}
	id := cachedSumID{s.Series.Stream.Key, s.Series.Replica, s.At}
	if s.Part == GaugeMark {
		id.sampleAt = 0
	}
	o.newerGeneration[id] = cachedSumSample{s.Value, s.Stale}
}

func (o *orphanSumCache) find(s *Series, at int64) (cachedSumSample, bool) {
	id := cachedSumID{s.Stream.Key, s.Replica, at}
	found, ok := o.newerGeneration[id]
	if !ok {
		found, ok = o.olderGeneration[id]
	}
	return found, ok
}

// findSumOfSameScrape returns the cached _sum sample that has the same histogram and timestamp as
// the given sample.
func (o *orphanSumCache) findSumOfSameScrape(other *Sample) (Sample, bool) {
	found, ok := o.find(other.Series, other.At)
	return Sample{Series: other.Series, Part: Sum, Stale: found.isStale, Value: found.value, At: other.At}, ok
}

func (o *orphanSumCache) isGauge(s *Series) bool {
	_, ok := o.find(s, 0)
	return ok
}
