package storage

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"hash"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// Hash returns a SHA-256 over the logical content as of the index it returns:
// cluster, log clock, catalogue, producers and every row. Members that applied
// the same entries have the same, whatever they flushed when.
func (db *DB) Hash(ctx context.Context) ([32]byte, uint64, error) {
	p, err := db.Pin(ctx)
	if err != nil {
		return [32]byte{}, 0, err
	}
	defer p.Close()
	sum, _, err := p.Hash(ctx, nil)
	return sum, p.Index(), err
}

// Pin holds the content as it was at one index, while entries are applied and
// flushed. It keeps the file from using pages again that were freed since, and
// memory of the head: it is to be closed soon.
type Pin struct{ v *view }

// Pin pins the content at the applied index. Called on the goroutine that calls
// Apply, between two entries, it is exactly the index of the last one, and takes
// no longer than a query takes to begin, beside the encoding of the producers,
// unless a delete is under way, which is carried out first.
func (db *DB) Pin(ctx context.Context) (*Pin, error) {
	v, err := db.openViewWithProducers(ctx)
	if err != nil {
		return nil, err
	}
	return &Pin{v}, nil
}

// Index is the last log entry that the content holds.
func (p *Pin) Index() uint64 { return p.v.index }

// Close lets go of the content. It may be called twice.
func (p *Pin) Close() { p.v.close() }

// Hash returns what DB.Hash does, and over how many rows. progress, unless it is
// nil, is told now and then how many there were so far.
func (p *Pin) Hash(ctx context.Context, progress func(n uint64)) (sum [32]byte, n uint64, err error) {
	v := p.v
	d := digest{Hash: sha256.New()}
	d.bytes([]byte("dmt content 1"))
	d.bytes(v.cluster.append(nil))
	if v.cluster.Format > 0 { // at format 0, the hash must match that of older members
		d.number(uint64(v.cluster.Format))
	}
	d.number(uint64(v.liveState.clockMs))
	d.number(uint64(v.liveState.expiryMs))
	d.number(uint64(v.liveState.suspendedAtMs))
	if v.liveState.peakMs != 0 {
		d.number(uint64(v.liveState.peakMs))
		d.number(uint64(v.liveState.peakExpiryMs))
	}
	for i := range v.liveState.cutoffs.node {
		d.number(uint64(v.liveState.cutoffs.node[i]))
		d.number(uint64(v.liveState.cutoffs.fleet[i]))
	}
	d.number(v.liveState.totalValues)
	d.number(uint64(v.liveState.metrics))
	for _, m := range v.metrics[:v.liveState.metrics] {
		d.bytes([]byte(m.name))
	}
	d.number(uint64(v.liveState.nodes))
	for n := range v.liveState.nodes {
		d.bytes([]byte(v.nodes.id(n)))
	}
	d.bytes(v.producers)
	for i := range v.liveState.quarantineRules {
		d.bytes(v.liveState.quarantineRules[i].append(nil))
	}
	for i := range v.liveState.coarse {
		d.bytes(v.liveState.coarse[i].append(nil))
	}
	for i := range v.liveState.tokens {
		d.bytes(v.liveState.tokens[i].AppendBinary(nil))
	}
	slices.SortFunc(v.marks, func(a, b markRecord) int { return compareMarks(a.key, b.key) })
	for _, m := range v.marks {
		d.bytes(m.key[:])
		d.number(m.hash)
		d.number(uint64(m.changedMs))
	}
	if err := v.hashLiveness(ctx, d); err != nil {
		return sum, 0, err
	}
	err = v.walk(ctx, func(r Row) error {
		if n++; progress != nil && n%progressEvery == 0 {
			progress(n)
		}
		if r.Quarantined {
			d.bytes([]byte(rows.ShadowMark))
		}
		d.bytes([]byte(r.Metric))
		d.bytes([]byte(r.Node))
		d.number(uint64(r.Bucket.Width))
		d.number(uint64(r.Bucket.Start))
		d.number(uint64(len(r.Nodes)))
		for _, id := range r.Nodes {
			d.bytes([]byte(id))
		}
		d.bytes(r.Sketch)
		return nil
	})
	return [32]byte(d.Sum(nil)), n, err
}

// digest hashes numbers and byte strings so that their bounds are hashed too. A
// hash never returns an error.
type digest struct{ hash.Hash }

func (d digest) number(n uint64) {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], n)
	d.Write(b[:])
}

func (d digest) bytes(b []byte) {
	d.number(uint64(len(b)))
	d.Write(b)
}
