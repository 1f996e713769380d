package client

import (
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// handleAcceptedBatch finishes a batch that the cluster has ingested. It records any entries that
// the cluster rejected individually as lost.
func (s *sender) handleAcceptedBatch(b *batch, res *dmtv1.BatchResult) {
	refusals := make(map[int]*dmtv1.Refusal, len(res.GetRefused()))
	for _, r := range res.GetRefused() {
		if int(r.GetEntry()) < len(b.deltas) {
			refusals[int(r.GetEntry())] = r
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finishBatch(b)
	if len(b.deltas) > 0 {
		s.stats.Batches++
	}
	// The response to a duplicate batch has the number of rejected entries, but does not identify
	// them.
	unidentified := int(min(res.GetRefusedCount(), uint64(len(b.deltas)))) - len(refusals)
	if unidentified > 0 && unidentified < len(b.deltas) {
		s.recordUnidentifiedRejections(b, unidentified)
		return
	}
	for i, d := range b.deltas {
		s.releaseDelta(d)
		r := refusals[i]
		if unidentified > 0 { // the cluster rejected every entry, but this response does not give the reasons
			r = &dmtv1.Refusal{Reason: ReasonRefused, Message: "rejected for an unknown reason: the first response was lost"}
		}
		if r != nil {
			s.recordLossLocally(d.sourceState, RefusedError{Reason: r.GetReason(), Field: "entry", Message: r.GetMessage(), Sketches: 1}, d.toDropReport())
			continue
		}
		s.stats.Sketches++
		s.stats.SketchBytes += uint64(len(b.encodedDeltas[i].Sketch))
		s.stats.AckedValues += d.valueCount
	}
}

// finishBatch stops tracking b, but not its deltas. The caller holds sender.mu.
func (s *sender) finishBatch(b *batch) {
	b.producer.markBatchFinished(b.seq)
	s.unspoolBatch(b)
	delete(s.queue.setAsideBatches, b)
}

// recordUnidentifiedRejections finishes a batch in which the cluster rejected n sketches without
// identifying them. The loss is reported to every recorder and tracker with a delta in the batch.
// The caller holds sender.mu.
func (s *sender) recordUnidentifiedRejections(b *batch, n int) {
	e := RefusedError{Reason: ReasonRefused, Field: "entry", Sketches: uint64(n),
		Message: fmt.Sprintf("%d of %d sketches of a batch were rejected, but not identified: the first response was lost", n, len(b.deltas))}
	notified := make(map[*sourceState]bool)
	for _, d := range b.deltas {
		s.releaseDelta(d)
		s.stats.InDoubt += d.valueCount
		if !notified[d.sourceState] {
			notified[d.sourceState] = true
			d.sourceState.addLoss(e)
		}
	}
	s.stats.Sketches += uint64(len(b.deltas) - n)
	s.stats.RefusedSketches += uint64(n)
	s.queueDropReport(Dropped{Reason: ReasonRefused, Err: &e})
}

// handleRejectedBatch handles the permanent rejection of a whole batch. In most cases it sends an
// empty batch under the same sequence number, so that the producer's numbers have no gap.
func (s *sender) handleRejectedBatch(b *batch, cause error) {
	decision := classifyError(cause)
	switch decision.reason {
	case api.ReasonWindow, api.ReasonTooOldToDeduplicate, api.ReasonClusterID, api.ReasonConflict:
		// The cluster no longer recognises this producer, or a copy of this process uses it too.
		if decision.reason == api.ReasonWindow && b.maybeIngested {
			s.resendUnderDerivedID(b, cause)
			return
		}
		if decision.reason != api.ReasonClusterID || !b.maybeIngested || len(b.deltas) == 0 {
			s.requeueUnderNewProducer(b, decision, cause)
			return
		}

		// A gateway takes the empty batch to the former cluster, whose response tells whether it has b.
		s.replaceProducer(b, decision, cause)
	}

	if len(b.deltas) == 0 {
		b.losses = nil // the report itself is the cause, and would be rejected again
	}
	if b.wasRejected || s.spoolRejection(b) {
		s.sendEmptyBatch(b, decision, cause)
	}
}

// sendEmptyBatch sends an empty batch in place of the rejected batch b, to use up its sequence
// number. It then drops or requeues the deltas of b.
//
// The argument cause is the error that rejected b. It is nil if b was withdrawn, or has waited in the
// spool since its rejection. In that case all deltas are requeued, so that the cluster reports any
// reason again.
func (s *sender) sendEmptyBatch(b *batch, decision retryDecision, cause error) {
	// The attempts of the empty batch cannot ingest b, and their success proves that no other has.
	maybeIngested := b.maybeIngested
	_, err := s.sendWithRetries(b, b.emptyProto(), nil, nil)
	b.maybeIngested = maybeIngested && err != nil

	switch {
	case err == nil && (cause == nil || decision.reason == api.ReasonClusterID):
		s.dropOrRequeueDeltas(b, nil, decision, nil)
	case err == nil:
		s.requeueValidDeltas(b, decision, cause)
	case errors.Is(err, errOutcomeUnknown):
		s.requeueOnClose(b)
	case cause == nil && classifyError(err).reason != api.ReasonClusterID:
		// The cluster may accept b. Only its response to b tells an earlier attempt from the batch of
		// a copy of this process, and has the number of rejected entries.
		s.sendBatch(b)
	case classifyError(err).reason == api.ReasonConflict && b.maybeIngested:
		// The sequence number is taken: an earlier attempt to send b was ingested, but its response
		// was lost. Without such an attempt, a copy of this process has taken the number.
		s.handleAcceptedBatch(b, &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE})
	default:
		s.requeueUnderNewProducer(b, classifyError(err), joinErrors(cause, err))
	}
}

// requeueUnderNewProducer switches to a new producer ID and requeues the deltas of b. If b may
// already have been ingested, resending could duplicate its values. It then waits for its cluster if
// this is another one. Otherwise its deltas are reported as lost.
func (s *sender) requeueUnderNewProducer(b *batch, decision retryDecision, cause error) {
	s.replaceProducer(b, decision, cause)

	isOtherCluster := decision.reason == api.ReasonClusterID && len(b.deltas) > 0
	hasAttemptsLeft := len(b.deltas) == 0 || b.deltas[0].sendCount < maxSendsPerDelta

	switch {
	case isOtherCluster && (b.maybeIngested || !hasAttemptsLeft || s.hasWaitedBriefly(b)):
		// Without any doubt, b has alternated between gateways that write to different clusters. It now waits for one.
		s.setAside(b, cause)
	case !b.maybeIngested && hasAttemptsLeft:
		s.dropOrRequeueDeltas(b, nil, decision, nil)
	default:
		s.dropOrRequeueDeltas(b, b.deltas, decision, cause)
	}
}

// replaceProducer starts a new producer, unless the producer of b has already been replaced.
func (s *sender) replaceProducer(b *batch, decision retryDecision, cause error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.producer != b.producer {
		return
	}
	s.producer = newProducer()
	if decision.reason == api.ReasonWindow {
		s.producer = b.producer.nextIncarnation(b.clusterInfo.id, time.Now())
	}
	s.clusterInfo = clusterInfo{}
	s.log.Warn("starting a new producer", "error", cause)
}

// resendUnderDerivedID resends b under its derived producer ID (producerid.Derive). This is needed
// when the cluster has lost the producer's earlier batches, and therefore rejects the sequence
// number of b. A later salvage derives the same ID, so b is still ingested only once.
func (s *sender) resendUnderDerivedID(b *batch, cause error) {
	s.replaceProducer(b, classifyError(cause), cause)
	name := producerid.Derive(b.producer.id, b.seq)
	message := b.toProto()
	message.Producer, message.Seq, message.Acked = name[:], 1, 0
	res, err := s.sendWithRetries(b, message, b.losses, nil)
	switch {
	case err == nil:
		s.handleAcceptedBatch(b, res)
	case errors.Is(err, errOutcomeUnknown):
		s.requeueOnClose(b)
	case classifyError(err).reason == api.ReasonConflict && len(b.deltas) > 0 && b.deltas[0].sendCount < maxSendsPerDelta:
		// A salvage is resubmitting this batch and has blocked the derived producer ID. The cluster
		// accepts the original producer ID again, so retry with that.
		s.mu.Lock()
		defer s.mu.Unlock()
		b.deltas[0].sendCount++
		s.queue.batchesToResend = append(s.queue.batchesToResend, b)
	default:
		s.requeueUnderNewProducer(b, classifyError(err), joinErrors(cause, err))
	}
}

// requeueValidDeltas finishes a rejected batch. The deltas that caused the rejection are recorded
// as lost, and the others are requeued. The caller must be certain that the batch was not ingested.
func (s *sender) requeueValidDeltas(b *batch, decision retryDecision, cause error) {
	rejected := b.deltas
	if len(b.deltas) > 0 && b.deltas[0].sendCount < maxSendsPerDelta {
		if i, ok := api.IndexInField(decision.invalidField, "entries"); ok && i < len(b.deltas) {
			rejected = b.deltas[i : i+1]
			if decision.reason == api.ReasonCorruptSketch {
				rejected = b.blameUnreadableDeltas(i)
			}
		} else if decision.isTooLarge(cause) && len(b.losses) > 0 {
			rejected = nil // the values may fit without the report
			s.mu.Lock()
			s.sendsLossesAlone = true
			s.mu.Unlock()
		} else if decision.isTooLarge(cause) && len(b.deltas) > 1 {
			rejected = nil
			s.mu.Lock()
			s.queue.reducedMaxBatchBytes = max(maxBatchBytes/maxBatchShrinkFactor, b.wireBytes()/2)
			s.mu.Unlock()
		}
	}
	s.dropOrRequeueDeltas(b, rejected, decision, cause)
}

// blameUnreadableDeltas returns the delta that the cluster has named, and all other unreadable ones. A spool
// that release 0.8.0 wrote on a 32-bit processor can hold thousands, so the attempt does not count against the rest.
func (b *batch) blameUnreadableDeltas(named int) (unreadable []*delta) {
	for i, d := range b.deltas {
		if _, err := sketch.Check(d.encodedSketch); err != nil || i == named {
			unreadable = append(unreadable, d)
		} else {
			d.sendCount--
		}
	}
	return unreadable
}

// The client lowers its batch size limit when the cluster or a proxy rejects a batch as too large.
// The limit never falls below maxBatchBytes / maxBatchShrinkFactor.
const maxBatchShrinkFactor = 4096

// isTooLarge reports whether the batch was rejected because of its size.
func (d retryDecision) isTooLarge(err error) bool {
	return d.reason == api.ReasonTooLarge || d.reason == api.ReasonTooManyEntries ||
		d.reason == "" && connect.CodeOf(err) == connect.CodeResourceExhausted
}

func (b *batch) wireBytes() (n int64) {
	for _, d := range b.deltas {
		n += d.wireBytes()
	}
	return n
}

// dropOrRequeueDeltas finishes the rejected batch b. It records the deltas listed in rejected as
// lost, and puts the other deltas at the front of the queue, to be sent in a new batch.
func (s *sender) dropOrRequeueDeltas(b *batch, rejected []*delta, decision retryDecision, cause error) {
	message := ""
	if cause != nil {
		message = cause.Error()
	}
	if b.maybeIngested {
		message += "; an earlier try may have been counted"
	}
	isRejected := make(map[*delta]bool, len(rejected))
	for _, d := range rejected {
		isRejected[d] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.finishBatch(b)
	s.restoreLosses(b)

	faultyEntry, hasFaultyEntry := api.IndexInField(decision.invalidField, "entries")
	var requeued []*delta
	for i, d := range b.deltas {
		if !isRejected[d] {
			s.unparkDelta(d)
			s.spoolDelta(d)
			requeued = append(requeued, d)
			continue
		}
		s.releaseDelta(d)
		s.recordLossLocally(d.sourceState, RefusedError{Reason: decision.reason, Field: decision.invalidField, Limit: decision.exceededLimit, Message: message, Sketches: 1}, d.toDropReport())
		if !hasFaultyEntry || i != faultyEntry { // the member has listed that one
			s.reportLoss(d.sourceState, decision.reason, d.toDropReport(), b.maybeIngested)
		}
	}
	s.queue.readyDeltas = append(requeued, s.queue.readyDeltas...)
}

// requeueOnClose returns the deltas of an unfinished batch to the queue during Close, so that Close
// counts them as unsent. The spool keeps the batch only if the cluster may have it.
func (s *sender) requeueOnClose(b *batch) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// The next process would take any batch for one in doubt, which only its own cluster accepts, and only for a week.
	if !b.maybeIngested && s.isSpooledBatch(b) {
		s.unspoolBatch(b)
		for _, d := range b.deltas {
			s.spoolDelta(d)
		}
	}

	s.queue.readyDeltas = append(b.deltas, s.queue.readyDeltas...)
	s.queue.interruptedBatches = append(s.queue.interruptedBatches, b)
}

// countBatchesWithValues leaves out the empty batches that carry a loss report or probe the cluster.
// The caller holds sender.mu.
func countBatchesWithValues(batches iter.Seq[*batch]) (n uint64) {
	for b := range batches {
		if len(b.deltas) > 0 {
			n++
		}
	}
	return n
}

// abandonUnsent empties the send queue during Close. Values that are not in the spool are recorded
// as lost. It returns the numbers of unacknowledged values and batches, and of the values in the spool.
func (s *sender) abandonUnsent(unsent *UnsentError) (values, batches, spooled uint64) {
	cause := ""
	if unsent != nil {
		cause = ": " + unsent.Err.Error()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for a := range s.sources {
		a.moveDeltasToSendQueue()
	}
	batches = countBatchesWithValues(slices.Values(slices.Concat(s.queue.interruptedBatches, s.queue.batchesToResend)))
	for _, b := range s.queue.batchesToResend {
		s.queue.readyDeltas = append(s.queue.readyDeltas, b.deltas...)
	}
	s.queue.interruptedBatches, s.queue.batchesToResend = nil, nil
	for _, d := range s.queue.readyDeltas {
		values += d.valueCount
		if d.isInSpool {
			spooled += d.valueCount
			continue
		}
		s.releaseDelta(d)
		message := "not sent before the client was closed"
		if d.sendCount > 0 {
			message = "not acknowledged before the client was closed: may have been counted"
		}
		s.recordLoss(d.sourceState, RefusedError{Reason: ReasonClosed, Message: message + cause, Sketches: 1}, d.toDropReport())
	}
	s.queue.readyDeltas = nil
	return values, batches, spooled
}
