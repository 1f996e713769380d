package remotewrite

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"sync"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// knownSeriesBytes estimates the memory of a table entry with its sender and idle point, but without its names.
const knownSeriesBytes = 320

// SeriesTable caches the identities of native histograms, and their last idle points. A full table takes no
// further series, because eviction would never keep one until its next scrape. It is safe for concurrent use.
type SeriesTable struct {
	// MaxBytes bounds the estimated memory. With zero, the table stays empty.
	MaxBytes int

	mu        sync.RWMutex
	series    map[assembly.LabelsHash]*knownSeries
	sizeBytes int
}

type knownSeries struct {
	assembly.Series
	lastIdle atomic.Pointer[intake.IdlePoint]
}

// Reset empties the table.
func (t *SeriesTable) Reset() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.series, t.sizeBytes = nil, 0
}

func (t *SeriesTable) find(key assembly.LabelsHash) *knownSeries {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.series[key]
}

func (t *SeriesTable) add(key assembly.LabelsHash, s *assembly.Series) {
	t.mu.Lock()
	defer t.mu.Unlock()

	size := t.sizeBytes + knownSeriesBytes + len(s.Metric) + len(s.Node)
	if size > t.MaxBytes {
		return
	}
	if t.series == nil {
		t.series = make(map[assembly.LabelsHash]*knownSeries)
	}
	t.series[key] = &knownSeries{Series: *s}
	t.sizeBytes = size
}

// identifyNative returns the identity of the current series, and its intake.Point.LastIdle.
func (d *decoder) identifyNative() (assembly.Series, *atomic.Pointer[intake.IdlePoint], *intake.Rejection) {
	labels, table := d.currentSeries.labels.all(), d.options.Table

	// A stale marker alone usually belongs to a counter or a gauge.
	if table == nil || len(d.currentSeries.encodedHistograms) == 0 {
		s, rejection := d.seriesIdentifier.identify(labels, &d.options)
		return s, nil, rejection
	}

	// Once names can collide, each series must be identified again.
	b := append(d.nativeKey[:0], 0)
	if c := d.options.Collisions; c != nil && c.Active() {
		b[0] = 1
	}
	for _, l := range labels {
		b = binread.AppendBytes(binread.AppendBytes(b, l.name), l.value)
	}
	d.nativeKey = b

	key := assembly.HashLabels(b)
	if known := table.find(key); known != nil {
		return known.Series, &known.lastIdle, nil
	}

	s, rejection := d.seriesIdentifier.identify(labels, &d.options)
	if rejection == nil {
		table.add(key, &s)
	}
	return s, nil, rejection
}

var contentSeeds = [2]maphash.Seed{maphash.MakeSeed(), maphash.MakeSeed()}

// hashContent returns a hash of an encoded histogram without its timestamp. If other bytes happen to
// look like that field, the hash includes the timestamp, and so matches no other scrape.
func hashContent(encoded []byte, timestampMs int64) uint64 {
	const timestampTag = 15 << 3
	buffer := [1 + binary.MaxVarintLen64]byte{timestampTag}

	before, after, _ := bytes.Cut(encoded, binary.AppendUvarint(buffer[:1], uint64(timestampMs)))
	return maphash.Bytes(contentSeeds[0], before) ^ maphash.Bytes(contentSeeds[1], after)
}
