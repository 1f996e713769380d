package storage

import (
	"encoding/binary"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxDeleteHistoryBytes bounds the encoded deleteHistory, which every flush writes. It
// exceeds the size of any one delete.
const maxDeleteHistoryBytes = 64 << 10

// deleteHistory lists past deletes, oldest first. Without it, deleted values would look like values
// that never arrived, which PromQL takes from the upstream Prometheus. The list is replaced, never
// modified. Its encoding is that of its entries; see Deletion.append and appendWords.
//
// An entry begins at the catalogue's time bound of its metrics. Members may differ in that bound, by
// time without values, so Hash omits the history.
//
// After an erasure, an entry has hashes in place of the erased names and of the words of its patterns; see Deletion.Hide.
//
// A delete without a start has a second entry, for the time before that bound. An import leaves that time empty,
// but PromQL still takes it from the upstream, since the cluster never had it.
type deleteHistory []Deletion

func isEarlierTime(d Deletion) bool {
	return d.Span.From == window.MinTime && d.Span.To != window.MaxTime
}

// withEarlierTime returns the history with the second entry of a delete, which displaces no first one.
func (h deleteHistory) withEarlierTime(d Deletion) deleteHistory {
	return append(slices.Clip(h), d).withoutExcessEarlierTime()
}

// withoutExcessEarlierTime drops the oldest second entries until the history fits, or has none.
func (h deleteHistory) withoutExcessEarlierTime() (kept deleteHistory) {
	excessBytes := h.encodedBytes() - maxDeleteHistoryBytes
	if excessBytes <= 0 {
		return h
	}

	for i, d := range h {
		if excessBytes > 0 && isEarlierTime(d) {
			excessBytes -= h[i : i+1].encodedBytes()
		} else {
			kept = append(kept, d)
		}
	}
	return kept
}

// withDelete returns the history with one more delete. If the history is full, the deletes of that
// name and those nodes become one entry for all label sets. If that is not enough, the oldest go.
func (h deleteHistory) withDelete(d Deletion) deleteHistory {
	h = append(slices.Clip(h), d).withoutExcessEarlierTime()
	if h.encodedBytes() <= maxDeleteHistoryBytes {
		return h
	}

	name := window.Metric(d.Metric).Name()
	var next deleteHistory
	for _, o := range h[:len(h)-1] {
		if window.Metric(o.Metric).Name() == name && o.hasSameNodes(&d) {
			d.Metric, d.MetricWords = name+"{*}", nil
			d.Span = spanset.Enclosing(d.Span, o.Span)
		} else {
			next = append(next, o)
		}
	}
	next = append(next, d)
	for size := next.encodedBytes(); size > maxDeleteHistoryBytes; next = next[1:] {
		size -= next[:1].encodedBytes()
	}
	return next
}

// trimmed returns a history that has grown in several entries as withDelete would have left it.
func (h deleteHistory) trimmed() deleteHistory {
	if h = h.withoutExcessEarlierTime(); h.encodedBytes() <= maxDeleteHistoryBytes {
		return h
	}

	var fitting deleteHistory
	for _, d := range h {
		fitting = fitting.withDelete(d)
	}
	return fitting
}

// appendWords writes
//
//	per entry: words of the metric . words of the nodes        see erasure.Words.Append
func (h deleteHistory) appendWords(b []byte) []byte {
	for i := range h {
		b = h[i].NodeWords.Append(h[i].MetricWords.Append(b))
	}
	return b
}

// readWords decodes the output of appendWords into the entries.
func (h deleteHistory) readWords(r *binread.Reader) {
	for i := range h {
		h[i].MetricWords = erasure.ReadWords(r)
		h[i].NodeWords = erasure.ReadWords(r)
	}
}

// encodedBytes returns the length of the encoding, without building it. It omits the lengths of the lists of words.
func (h deleteHistory) encodedBytes() (size int) {
	var scratch [binary.MaxVarintLen64]byte
	uvarintBytes := func(n uint64) int { return binary.PutUvarint(scratch[:], n) }
	textBytes := func(text string) int { return uvarintBytes(uint64(len(text))) + len(text) }

	for i := range h {
		d := &h[i]
		size += textBytes(d.Metric)
		size += binary.PutVarint(scratch[:], d.Span.From)
		size += uvarintBytes(uint64(d.Span.To - d.Span.From))
		size += uvarintBytes(uint64(len(d.Nodes)))
		for _, pattern := range d.Nodes {
			size += textBytes(pattern)
		}
		size += d.MetricWords.EncodedBytes() + d.NodeWords.EncodedBytes()
	}
	return size
}

// listExclusions implements DB.Exclusions.
func (s *state) listExclusions(name string) (list []Quarantine) {
	for _, r := range s.quarantineRules {
		if r.isActive() && window.Metric(r.Metric).Name() == name {
			list = append(list, r.Quarantine)
		}
	}
	for _, d := range s.pastDeletes {
		if erasure.StandsFor(window.Metric(d.Metric).Name(), name) && !isEarlierTime(d) {
			list = append(list, Quarantine{Deletion: d})
		}
	}
	return list
}

// recordDelete adds a command to the history, if it is a delete. It leaves out the future. The time before the
// deleted metrics began gets an entry of its own, and only if the delete has no start.
func (sm *stateMachine) recordDelete(c *removalCommand, storedFrom int64) {
	d := c.Deletion
	d.Span.From = max(d.Span.From, storedFrom)
	d.Span.To = min(d.Span.To, sm.cluster.Tiers.Base().Bucket(c.clockMs/1000).End())
	if c.kind != removalDelete || sm.cluster.Format < ClusterFormat7 || d.Span.Empty() {
		return
	}

	history := sm.appliedState.pastDeletes.withDelete(d)
	if c.Deletion.Span.From == window.MinTime {
		d.Span = window.Span{From: window.MinTime, To: d.Span.From}
		history = history.withEarlierTime(d)
	}
	sm.appliedState.pastDeletes = history
}
