package client

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// seqWindow limits how many sequence numbers a producer may use, counted from its oldest unfinished
// batch. The cluster would accept 64, but remembers the outcome of only the last 8 finished
// batches. With this limit, a late retry still gets its batch's outcome instead of a "too old"
// error.
const seqWindow = 8

// producer is the identity under which a client sends batches: an ID and its sequence numbers. The
// cluster deduplicates batches by producer ID and sequence number. The client starts a new producer
// when the cluster may no longer remember the old producer.
type producer struct {
	id                    [16]byte
	nextSeq               uint64 // sequence number of the next batch
	allFinishedThroughSeq uint64 // all batches up to and including this sequence number are acknowledged or rejected
	// sequence numbers above allFinishedThroughSeq whose batches are acknowledged or rejected
	seqsFinishedOutOfOrder map[uint64]struct{}

	// mayHaveExpiredInCluster is set if the producer was idle for so long that the cluster may have
	// forgotten it, along with its acknowledged batches.
	mayHaveExpiredInCluster bool
	// earlier producer of this client whose acknowledged batches the cluster has lost; usually nil
	replacedProducer *replacedProducer
}

// replacedProducer describes a producer ID that the client gave up because the cluster had lost
// some of its acknowledged batches. The client attaches this information to its later batches, so
// that whichever member leads can raise an alarm about the loss.
type replacedProducer struct {
	id        [16]byte
	ackedSeq  uint64
	clusterID string
	endedAt   time.Time
}

// lossReportDuration is how long the client attaches a report of lost batches to its new batches.
// It must be less than a week. After a week the cluster forgets the old producer, and would take
// its batches as missing even if they had been recovered.
const lossReportDuration = 6 * 24 * time.Hour

func newProducer() *producer {
	return &producer{id: newRandomID(), nextSeq: 1, seqsFinishedOutOfOrder: make(map[uint64]struct{})}
}

// ackedSeq returns the sequence number up to which all batches were acknowledged, or 0 if the cluster
// may have expired the producer.
func (p *producer) ackedSeq() uint64 {
	if p.mayHaveExpiredInCluster {
		return 0
	}
	return p.allFinishedThroughSeq
}

// nextIncarnation returns a producer with a new ID, for use after the cluster has rejected the
// sequence numbers of p. The new producer remembers how many batches of p were acknowledged, so
// that it can report their loss to the cluster.
func (p *producer) nextIncarnation(cluster string, now time.Time) *producer {
	next := newProducer()
	next.replacedProducer = p.replacedProducer
	if p.ackedSeq() > 0 {
		// Round(0) strips the monotonic clock reading, because that clock stops while the machine
		// is suspended.
		next.replacedProducer = &replacedProducer{p.id, p.allFinishedThroughSeq, cluster, now.Round(0)}
	}
	return next
}

// toProto returns the report of lost batches that is attached to a new batch. It returns nil if p
// is nil, belongs to another cluster or is older than lossReportDuration.
func (p *replacedProducer) toProto(cluster string, now time.Time) *dmtv1.Acknowledged {
	if p == nil || p.clusterID != cluster || now.Round(0).Sub(p.endedAt) > lossReportDuration {
		return nil
	}
	return &dmtv1.Acknowledged{Producer: p.id[:], UpTo: p.ackedSeq}
}

// hasCapacity reports whether the producer may start another batch. Its sequence numbers may run at
// most seqWindow ahead of the finished batches.
func (p *producer) hasCapacity() bool { return p.nextSeq <= p.allFinishedThroughSeq+seqWindow }

// hasNoPendingBatches reports whether all batches of the producer are acknowledged or rejected.
func (p *producer) hasNoPendingBatches() bool { return p.nextSeq == p.allFinishedThroughSeq+1 }

func (p *producer) assignSeq() uint64 {
	p.nextSeq++
	return p.nextSeq - 1
}

func (p *producer) markBatchFinished(seq uint64) {
	if seq <= p.allFinishedThroughSeq {
		return
	}
	p.seqsFinishedOutOfOrder[seq] = struct{}{}
	for {
		if _, ok := p.seqsFinishedOutOfOrder[p.allFinishedThroughSeq+1]; !ok {
			return
		}
		p.allFinishedThroughSeq++
		delete(p.seqsFinishedOutOfOrder, p.allFinishedThroughSeq)
	}
}
