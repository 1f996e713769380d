package client

import (
	"fmt"
	"hash/maphash"
	"slices"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/window"
)

// maxVecAliases limits the cached combinations of a Vec that share their handle with an earlier one, as
// all do beyond Options.MaxMetrics. A larger value needs more memory. With a smaller one, more of these
// combinations are parsed at every call.
const maxVecAliases = 1024

// Vec finds the handles of one metric name by their label values. Create it once with [Recorder.Vec], and
// keep it. It is safe for concurrent use.
type Vec struct {
	recorder   *Recorder
	name       string
	labelNames []string
	seed       maphash.Seed

	mu          sync.RWMutex // guards the fields below
	entryByHash map[uint64]vecEntry
	// An overflow handle stands in only until the next bucket, which may have room for the combination.
	overflowByHash map[uint64]vecEntry
	hasEntry       map[*Handle]bool
	prunedAt       int64 // the bucket of the last pruning, numbered as in metricTable
}

// vecEntry is a cached combination of label values. With more than four words, it would not stay in registers.
type vecEntry struct {
	values []string
	handle *Handle
}

// Vec returns a Vec for a metric name without labels, and the names of its labels. If a name is invalid or
// repeated, all values are rejected, and Flush and Err report the loss.
func (r *Recorder) Vec(name string, labelNames ...string) *Vec {
	return &Vec{
		recorder:       r,
		name:           name,
		labelNames:     slices.Clone(labelNames),
		seed:           maphash.MakeSeed(),
		entryByHash:    make(map[uint64]vecEntry),
		overflowByHash: make(map[uint64]vecEntry),
		hasEntry:       make(map[*Handle]bool),
	}
}

// With returns the handle for one value of each label, in the order of their names. A value may be any text,
// as in [window.NewMetric]. The handle is that of [Recorder.Metric], so Options.MaxMetrics applies. Within
// that limit, a combination of valid values that is in use does not allocate.
//
// With the wrong number of values, the handle rejects all values, and Flush and Err report the loss.
func (v *Vec) With(values ...string) *Handle {
	if v.recorder.discards() {
		return &discardHandle
	}

	var hash uint64
	for _, value := range values {
		hash = 31*hash + maphash.String(v.seed, value)
	}

	v.mu.RLock()
	entry, ok := v.entryByHash[hash]
	if !ok && v.prunedAt == v.recorder.sender.metrics.bucket.Load() {
		entry, ok = v.overflowByHash[hash]
	}
	v.mu.RUnlock()
	if ok && slices.Equal(entry.values, values) {
		return entry.handle
	}

	// The caller may reuse the slice, and a value may be a substring that keeps a large string alive.
	copies := make([]string, len(values))
	sizeBytes := 0
	for i, value := range values {
		copies[i] = strings.Clone(value)
		sizeBytes += len(value)
	}

	metric, err := v.buildMetric(copies)
	if err != nil {
		return v.recorder.newInvalidHandle(v.name, err)
	}

	h, isOverflow := v.recorder.handleOrOverflow(metric)
	if sizeBytes <= window.MaxMetricBytes {
		v.cacheEntry(hash, vecEntry{copies, h}, isOverflow)
	}
	return h
}

func (v *Vec) buildMetric(values []string) (window.Metric, error) {
	if len(values) != len(v.labelNames) {
		message := fmt.Sprintf("%s has the labels %q, so With needs %d values, not %d", v.name, v.labelNames, len(v.labelNames), len(values))
		return "", &window.InputError{Field: "metric", Message: message}
	}

	labels := make([]window.Label, len(values))
	for i, value := range values {
		labels[i] = window.Label{Name: v.labelNames[i], Value: value}
	}
	return window.NewMetric(v.name, labels...)
}

// cacheEntry keeps the first entry of each handle, which Options.MaxMetrics bounds, and maxVecAliases others.
func (v *Vec) cacheEntry(hash uint64, entry vecEntry, isOverflow bool) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if now := v.recorder.sender.metrics.bucket.Load(); v.prunedAt != now {
		v.prunedAt = now
		v.prune()
	}

	aliases := len(v.entryByHash) + len(v.overflowByHash) - len(v.hasEntry)
	if v.hasEntry[entry.handle] && aliases >= maxVecAliases {
		return
	}
	if isOverflow {
		v.overflowByHash[hash] = entry
	} else {
		v.entryByHash[hash] = entry
	}
	v.hasEntry[entry.handle] = true
}

// prune removes the entries of released handles and of overflow. The caller holds v.mu.
func (v *Vec) prune() {
	clear(v.overflowByHash)
	clear(v.hasEntry)
	for hash, entry := range v.entryByHash {
		if entry.handle.isReleased.Load() {
			delete(v.entryByHash, hash)
		} else {
			v.hasEntry[entry.handle] = true
		}
	}
}
