package client

import (
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// seqWindow is the size of a producer's sliding window of sequence numbers, which begins at its
// oldest unfinished batch. The cluster would accept a window of 64, but stores the results of only
// the last 8 batches. With a larger window, a late retry could get a "too old" error instead of its
// result.
const seqWindow = 8

// producer is the identity under which a client sends batches: an ID and its sequence numbers. The
// cluster deduplicates batches by producer ID and sequence number. The client starts a new producer
// when the cluster may no longer remember the old producer.
type producer struct {
	id                 [16]byte
	nextSeq            uint64 // sequence number of the next batch
	finishedThroughSeq uint64 // all batches up to and including this sequence number are acknowledged or rejected
	// sequence numbers above finishedThroughSeq whose batches are acknowledged or rejected
	seqsFinishedOutOfOrder map[uint64]struct{}

	// mayHaveExpired is set if the producer was idle for so long that the cluster may have
	// forgotten it, along with its acknowledged batches.
	mayHaveExpired bool
	// set if the cluster has lost acknowledged batches of an earlier producer of this client
	replacedProducer *replacedProducer
}

// replacedProducer describes a producer that the client abandoned because the cluster lost some of
// its acknowledged batches. Later batches carry this information, so that the leader can raise an
// alarm.
type replacedProducer struct {
	id        [16]byte
	ackedSeq  uint64
	clusterID string
	endedAt   time.Time
}

// lossReportDuration is how long new batches carry a report that the cluster has lost earlier
// batches. It must be less than a week. By then the cluster has forgotten the old producer, so even
// recovered batches would appear to be missing.
const lossReportDuration = 6 * 24 * time.Hour

func newProducer() *producer {
	return &producer{id: newRandomID(), nextSeq: 1, seqsFinishedOutOfOrder: make(map[uint64]struct{})}
}

// ackedSeq returns the sequence number up to which all batches were acknowledged. It returns 0 if
// the cluster may have forgotten the producer.
func (p *producer) ackedSeq() uint64 {
	if p.mayHaveExpired {
		return 0
	}
	return p.finishedThroughSeq
}

// nextIncarnation returns a producer with a new ID, to replace p after the cluster has lost batches
// of p. The new producer remembers how many batches of p were acknowledged, so that it can report
// the loss.
func (p *producer) nextIncarnation(cluster string, now time.Time) *producer {
	next := newProducer()
	next.replacedProducer = p.replacedProducer
	if p.ackedSeq() > 0 {
		// Round(0) strips the monotonic clock reading, because that clock stops while the machine
		// is suspended.
		next.replacedProducer = &replacedProducer{p.id, p.finishedThroughSeq, cluster, now.Round(0)}
	}
	return next
}

// toProto returns the report that the cluster has lost acknowledged batches of p. It returns nil if
// p is nil. It also returns nil if the loss was in another cluster, or more than lossReportDuration
// ago.
func (p *replacedProducer) toProto(cluster string, now time.Time) *dmtv1.Acknowledged {
	if p == nil || p.clusterID != cluster || now.Round(0).Sub(p.endedAt) > lossReportDuration {
		return nil
	}
	return &dmtv1.Acknowledged{Producer: p.id[:], UpTo: p.ackedSeq}
}

// hasCapacity reports whether the producer may start another batch. Its sequence numbers may run at
// most seqWindow ahead of the finished batches.
func (p *producer) hasCapacity() bool { return p.nextSeq <= p.finishedThroughSeq+seqWindow }

// hasNoPendingBatches reports whether all batches of the producer are acknowledged or rejected.
func (p *producer) hasNoPendingBatches() bool { return p.nextSeq == p.finishedThroughSeq+1 }

func (p *producer) assignSeq() uint64 {
	p.nextSeq++
	return p.nextSeq - 1
}

func (p *producer) markBatchFinished(seq uint64) {
	if seq <= p.finishedThroughSeq {
		return
	}
	p.seqsFinishedOutOfOrder[seq] = struct{}{}
	for {
		if _, ok := p.seqsFinishedOutOfOrder[p.finishedThroughSeq+1]; !ok {
			return
		}
		p.finishedThroughSeq++
		delete(p.seqsFinishedOutOfOrder, p.finishedThroughSeq)
	}
}
