package client

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// seqWindow is how far a new sequence number may be above the number up to which all batches are
// finished. The cluster accepts a distance of 64, but remembers the outcome of only the last 8
// finished batches. With this limit, a late retry still gets its batch's outcome, rather than a
// "too old" error.
const seqWindow = 8

// producer is the identity under which a client sends batches: an ID and its sequence numbers. The
// cluster deduplicates batches by producer ID and sequence number. The client starts a new producer
// when the cluster may no longer remember the old producer.
type producer struct {
	id                 [16]byte
	nextSeq            uint64 // sequence number of the next batch
	resolvedThroughSeq uint64 // all batches up to and including this sequence number are acknowledged or rejected
	// sequence numbers above resolvedThroughSeq whose batches are acknowledged or rejected
	resolvedOutOfOrder map[uint64]struct{}

	// mayHaveExpired is set if the producer was idle for so long that the cluster may have
	// forgotten it, along with its acknowledged batches.
	mayHaveExpired bool
	// earlier producer of this client whose acknowledged batches the cluster has lost; usually nil
	replacedProducer *replacedProducer
}

// replacedProducer describes a producer that was replaced because the cluster had lost some of its
// acknowledged batches. Every batch of the next producer carries this information, so that any
// leader can report the loss.
type replacedProducer struct {
	id        [16]byte
	ackedSeq  uint64
	clusterID string
	endedAt   time.Time
}

// lossReportDuration is how long new batches report that the cluster lost batches of an earlier
// producer. It must be less than a week: a cluster that has recovered the batches forgets their
// producer after a week, and would then report them as missing again.
const lossReportDuration = 6 * 24 * time.Hour

func newProducer() *producer {
	return &producer{id: newRandomID(), nextSeq: 1, resolvedOutOfOrder: make(map[uint64]struct{})}
}

// ackedSeq returns the sequence number up to which all batches were acknowledged, or 0 if the cluster
// may have expired the producer.
func (p *producer) ackedSeq() uint64 {
	if p.mayHaveExpired {
		return 0
	}
	return p.resolvedThroughSeq
}

// nextIncarnation returns a producer with a new ID after the cluster has rejected p's sequence
// numbers. It keeps p's last acknowledged number to report lost writes.
func (p *producer) nextIncarnation(cluster string, now time.Time) *producer {
	next := newProducer()
	next.replacedProducer = p.replacedProducer
	if p.ackedSeq() > 0 {
		// Round(0) selects wall time, because the monotonic clock stops while the machine is
		// suspended.
		next.replacedProducer = &replacedProducer{p.id, p.resolvedThroughSeq, cluster, now.Round(0)}
	}
	return next
}

// toProto returns the report of lost batches that is attached to a new batch. It returns nil if l
// is nil, concerns another cluster or is too old.
func (p *replacedProducer) toProto(cluster string, now time.Time) *dmtv1.Acknowledged {
	if p == nil || p.clusterID != cluster || now.Round(0).Sub(p.endedAt) > lossReportDuration {
		return nil
	}
	return &dmtv1.Acknowledged{Producer: p.id[:], UpTo: p.ackedSeq}
}

// hasCapacity reports whether the next sequence number is within seqWindow.
func (p *producer) hasCapacity() bool { return p.nextSeq <= p.resolvedThroughSeq+seqWindow }

// hasNoPendingBatches reports whether all batches of the producer are acknowledged or rejected.
func (p *producer) hasNoPendingBatches() bool { return p.nextSeq == p.resolvedThroughSeq+1 }

func (p *producer) assignSeq() uint64 {
	p.nextSeq++
	return p.nextSeq - 1
}

func (p *producer) markSeqResolved(seq uint64) {
	if seq <= p.resolvedThroughSeq {
		return
	}
	p.resolvedOutOfOrder[seq] = struct{}{}
	for {
		if _, ok := p.resolvedOutOfOrder[p.resolvedThroughSeq+1]; !ok {
			return
		}
		p.resolvedThroughSeq++
		delete(p.resolvedOutOfOrder, p.resolvedThroughSeq)
	}
}
