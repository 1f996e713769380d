package client

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// seqWindow is how far a new sequence number may be above the highest contiguously resolved one.
// The cluster accepts 64, but remembers the outcome of only the last 8 resolved batches. Within
// this window a late retry still gets its batch's outcome, rather than a "too old" error.
const seqWindow = 8

// producer is one incarnation of a client. The cluster deduplicates batches by producer ID and
// sequence number. The client starts a new incarnation when the cluster may no longer remember the
// old one.
type producer struct {
	id                 [16]byte
	nextSeq            uint64              // sequence number of the next batch
	low                uint64              // all sequence numbers up to and including low are resolved
	resolvedOutOfOrder map[uint64]struct{} // resolved sequence numbers above low

	// mayHaveExpired is set if the producer was idle for so long that the cluster may have
	// forgotten it, along with its acknowledged batches.
	mayHaveExpired bool
	replaced       *replacedProducer // nil unless the cluster lost batches of an earlier incarnation
}

// replacedProducer describes a producer that was replaced because the cluster had lost batches that
// it had acknowledged. Every batch of the next incarnation carries this information, so that any
// leader can report the loss.
type replacedProducer struct {
	id        [16]byte
	ackedSeq  uint64
	clusterID string
	endedAt   time.Time
}

// reportLossFor is how long batches carry a replacedProducer. It must be less than a week, after
// which a cluster that has recovered the batches forgets their producer.
const reportLossFor = 6 * 24 * time.Hour

func newProducer() *producer {
	return &producer{id: newRandomID(), nextSeq: 1, resolvedOutOfOrder: make(map[uint64]struct{})}
}

// ackedSeq returns the sequence number up to which all batches were acknowledged, or 0 if the cluster
// may have expired the producer.
func (p *producer) ackedSeq() uint64 {
	if p.mayHaveExpired {
		return 0
	}
	return p.low
}

// nextIncarnation returns a producer with a new ID after the cluster has rejected p's sequence
// numbers. It keeps p's last acknowledged number to report lost writes.
func (p *producer) nextIncarnation(cluster string, now time.Time) *producer {
	next := newProducer()
	next.replaced = p.replaced
	if p.ackedSeq() > 0 {
		// use wall time: the monotonic clock stops during suspend
		next.replaced = &replacedProducer{p.id, p.low, cluster, now.Round(0)}
	}
	return next
}

// toProto returns the loss report to attach to a batch. It returns nil if l is nil, concerns
// another cluster or is too old.
func (l *replacedProducer) toProto(cluster string, now time.Time) *dmtv1.Acknowledged {
	if l == nil || l.clusterID != cluster || now.Round(0).Sub(l.endedAt) > reportLossFor {
		return nil
	}
	return &dmtv1.Acknowledged{Producer: l.id[:], UpTo: l.ackedSeq}
}

// hasCapacity reports whether the next sequence number is within seqWindow.
func (p *producer) hasCapacity() bool { return p.nextSeq <= p.low+seqWindow }

// isIdle reports whether all assigned sequence numbers are resolved.
func (p *producer) isIdle() bool { return p.nextSeq == p.low+1 }

func (p *producer) assignSeq() uint64 {
	p.nextSeq++
	return p.nextSeq - 1
}

func (p *producer) markSeqResolved(seq uint64) {
	if seq <= p.low {
		return
	}
	p.resolvedOutOfOrder[seq] = struct{}{}
	for {
		if _, ok := p.resolvedOutOfOrder[p.low+1]; !ok {
			return
		}
		p.low++
		delete(p.resolvedOutOfOrder, p.low)
	}
}
