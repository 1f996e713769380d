package storage

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"hash"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Pin is a snapshot of the content at one index, which stays valid while entries are applied and
// flushed. It prevents the reuse of freed pages and keeps the head in memory, so close it promptly.
type Pin struct{ *pinnedState } // a pointer keeps Pin comparable

type pinnedState struct {
	view             *view
	encodedProducers []byte
	marks            []marks.Record
	recalledMetrics  rows.NodeSet // their layout records are in marks, although the archive still has them
}

// recordsPerProgressReport is the number of records between two progress reports and checks for
// cancellation.
const recordsPerProgressReport = 4096

// capture copies the hashed state that a view does not have. DB.mu is held.
func (p *pinnedState) capture(ms *memoryState) {
	p.encodedProducers = ms.producers.Append(nil, ms.appliedState.expiryClockMs)
	p.marks = ms.marks.Unexpired(ms.markExpiryClockMs())
	p.recalledMetrics.Reset()
	for _, h := range []*head{ms.frozenHead, ms.currentHead} {
		if h != nil {
			for _, m := range h.recalledMetrics {
				p.recalledMetrics.Add(m.number)
			}
		}
	}
}

// Index returns the index of the last log entry in the snapshot.
func (p *Pin) Index() uint64 { return p.view.index }

// Close releases the snapshot. It is idempotent.
func (p *Pin) Close() { p.view.close() }

// Hash returns the same hash as DB.Hash, and the number of rows hashed. If progress is not nil, it
// is called periodically with the number of rows so far, which is 0 while it reads the catalogue.
func (p *Pin) Hash(ctx context.Context, progress func(n uint64)) (sum [32]byte, n uint64, err error) {
	v := p.view
	d := &contentHasher{Hash: sha256.New(), view: v, ctx: ctx, onProgress: progress}
	d.writeBytes([]byte("dmt content 1"))
	d.writeBytes(v.cluster.append(nil))
	// Omit format 0, so that the hash matches the hash of releases that predate cluster formats.
	if v.cluster.Format > 0 {
		d.writeNumber(uint64(v.cluster.Format))
	}
	d.writeNumber(uint64(v.appliedState.clockMs))
	d.writeNumber(uint64(v.appliedState.expiryClockMs))
	d.writeNumber(uint64(v.appliedState.expirySuspendedAtMs))
	if v.appliedState.peakClockMs != 0 {
		d.writeNumber(uint64(v.appliedState.peakClockMs))
		d.writeNumber(uint64(v.appliedState.peakExpiryClockMs))
	}
	for i := range v.appliedState.cutoffs.nodeRows {
		d.writeNumber(uint64(v.appliedState.cutoffs.nodeRows[i]))
		d.writeNumber(uint64(v.appliedState.cutoffs.fleetRows[i]))
	}
	if rules := v.appliedState.retentionRules; rules.Exist() {
		d.writeBytes(rules.Append(nil))
	}
	d.writeNumber(v.appliedState.ingestedValueCount)
	if err := v.guard(d.writeNames); err != nil {
		return sum, 0, err
	}
	d.writeBytes(p.encodedProducers)
	for i := range v.appliedState.quarantineRules {
		d.writeBytes(v.appliedState.quarantineRules[i].append(nil))
	}
	for i := range v.appliedState.coarseSpans {
		d.writeBytes(v.appliedState.coarseSpans[i].append(nil))
	}
	for i := range v.appliedState.tokens {
		d.writeBytes(v.appliedState.tokens[i].AppendBinary(nil))
	}
	for i := range v.appliedState.unfinishedRemovals {
		d.writeBytes(v.appliedState.unfinishedRemovals[i].append(nil))
	}
	for _, row := range v.appliedState.pendingList {
		d.writeBytes(row.Append(row.key()))
	}
	if err := v.guard(func() error { return p.writeMarks(d) }); err != nil {
		return sum, 0, err
	}
	if err := v.hashLiveness(d); err != nil {
		return sum, 0, err
	}
	if err := v.hashGaps(d); err != nil {
		return sum, 0, err
	}
	if err := v.guard(d.writeDeletes); err != nil {
		return sum, 0, err
	}
	err = v.walk(ctx, func(r Row) error {
		if n++; progress != nil && n%recordsPerProgressReport == 0 {
			progress(n)
		}
		if r.Quarantined {
			d.writeBytes([]byte(rows.ShadowMark))
		}
		d.writeBytes([]byte(r.Metric))
		d.writeBytes([]byte(r.Node))
		d.writeNumber(uint64(r.Bucket.Width))
		d.writeNumber(uint64(r.Bucket.Start))
		d.writeNumber(uint64(len(r.Nodes)))
		for _, id := range r.Nodes {
			d.writeBytes([]byte(id))
		}
		d.writeBytes(r.Sketch)
		return nil
	})
	return [32]byte(d.Sum(nil)), n, err
}

// contentHasher hashes numbers and length-prefixed byte strings. Writes to a hash never fail.
type contentHasher struct {
	hash.Hash
	view       *view
	ctx        context.Context
	onProgress func(uint64) // may be nil
	steps      uint64
}

// writeDeletes hashes the deletes of ClusterFormat11. It adds up their hashes, because a flush changes their order.
func (d *contentHasher) writeDeletes() error {
	if d.view.appliedState.deleteSerial == 0 {
		return nil
	}

	var sum uint64
	err := d.view.eachDelete(d.ctx, deleteRange{}, func(r *deleteRecord) error {
		if r.serial > 0 {
			r.storedFrom = 0 // without steps, it depends on the member's catalogue
			sum += erasure.Hash(string(r.append(r.key())))
		}
		return d.step()
	})
	d.writeNumber(sum)
	return err
}

// step counts a record that is not a row, and periodically reports progress and checks for cancellation.
func (d *contentHasher) step() error {
	if d.steps++; d.steps%recordsPerProgressReport != 0 {
		return nil
	}

	if d.onProgress != nil {
		d.onProgress(0)
	}
	return d.view.checkAborted(d.ctx)
}

// writeNames adds all metrics and nodes in the order of their numbers.
func (d *contentHasher) writeNames() error {
	v := d.view
	d.writeNumber(uint64(v.appliedState.metricCount))
	for n := range v.appliedState.metricCount {
		m, err := v.metricByNumber(n)
		if err = cmp.Or(err, d.step()); err != nil {
			return err
		}
		d.writeBytes([]byte(m.name))
	}

	d.writeNumber(uint64(v.appliedState.nodeCount))
	for n := range v.appliedState.nodeCount {
		if err := d.step(); err != nil {
			return err
		}
		d.writeBytes([]byte(v.nodes.ID(n)))
	}
	return nil
}

// writeMarks adds the marks in the order of their keys, whether they are in memory or in the archive.
func (p *pinnedState) writeMarks(d *contentHasher) error {
	var last MarkKey
	isFirst := true
	write := func(m marks.Record) {
		if isFirst || m.Key != last { // both have a layout record during the first conversion
			d.writeBytes(m.Key[:])
			d.writeNumber(m.Hash)
			d.writeNumber(uint64(m.LastChangeMs))
		}
		last, isFirst = m.Key, false
	}

	slices.SortFunc(p.marks, func(a, b marks.Record) int { return bytes.Compare(a.Key[:], b.Key[:]) })
	rest := p.marks
	err := p.eachArchivedLayout(d, func(archived marks.Record) {
		for ; len(rest) > 0 && bytes.Compare(rest[0].Key[:], archived.Key[:]) <= 0; rest = rest[1:] {
			write(rest[0])
		}
		write(archived)
	})

	for _, m := range rest {
		write(m)
	}
	return err
}

func (p *pinnedState) eachArchivedLayout(d *contentHasher, fn func(marks.Record)) error {
	a := p.view.archive
	if a == nil {
		return nil
	}

	return a.EachHash(archive.KindMetric, func(name archive.HashedName) error {
		m, err := a.Metric(name.Number)
		if m != nil && m.Layout.Value != nil && !p.recalledMetrics.Has(name.Number) {
			fn(marks.Record{Key: layout.Key(window.Metric(m.Row.Name)), Hash: marks.Hash(m.Layout.Value), LastChangeMs: m.Layout.ChangedMs})
		}
		return cmp.Or(err, d.step())
	})
}

func (d *contentHasher) writeNumber(n uint64) {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	d.Write(b[:])
}

func (d *contentHasher) writeBytes(b []byte) {
	d.writeNumber(uint64(len(b)))
	d.Write(b)
}

// hashLiveness adds all liveness to a content hash. Below ClusterFormat2 it adds nothing.
func (v *view) hashLiveness(d *contentHasher) error {
	if v.cluster.Format < ClusterFormat2 {
		return nil
	}
	d.writeNumber(uint64(v.appliedState.livenessEnabledAt))

	var b []byte
	return v.guard(func() error {
		return v.eachLivenessRow(func(k rows.LivenessKey, row *rows.LivenessRow) error {
			b = row.Append(k.Append(b[:0]))
			d.writeBytes(b)
			return d.step()
		})
	})
}

// hashGaps adds the unexpired gap rows to a content hash, or nothing if there are none. The order
// in which it reads them depends on the flushes, so it combines their hashes with XOR.
func (v *view) hashGaps(d *contentHasher) error {
	var all [sha256.Size]byte
	var stepErr error
	add := func(g rows.Gap) bool {
		if !v.snapshotState.hasGapExpired(g.Span, v.cluster.Tiers) {
			sum := sha256.Sum256(g.Append(g.Key()))
			subtle.XORBytes(all[:], all[:], sum[:])
		}
		stepErr = cmp.Or(stepErr, d.step())
		return stepErr == nil
	}
	for _, g := range slices.Concat(v.heads[0].gaps, v.heads[1].gaps) {
		add(g)
	}
	err := v.guard(func() error { return scanGaps(v.tx, &v.fileState, nil, add) })
	if all != [sha256.Size]byte{} {
		d.writeBytes(all[:])
	}
	return cmp.Or(err, stepErr)
}
