package client

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// handleAccepted resolves a batch that the cluster has ingested, and records its individually
// rejected entries as lost.
func (c *Client) handleAccepted(b *batch, res *dmtv1.BatchResult) {
	refusals := make(map[int]*dmtv1.Refusal, len(res.GetRefused()))
	for _, r := range res.GetRefused() {
		if int(r.GetEntry()) < len(b.deltas) {
			refusals[int(r.GetEntry())] = r
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	b.producer.resolveSeq(b.seq)
	c.unspoolBatch(b)
	c.stats.Batches++
	// If an earlier attempt ingested the batch, the cluster remembers only how many entries it
	// rejected, not which.
	unidentified := int(min(res.GetRefusedCount(), uint64(len(b.deltas)))) - len(refusals)
	if unidentified > 0 && unidentified < len(b.deltas) {
		c.recordPartialLoss(b, unidentified)
		return
	}
	for i, d := range b.deltas {
		c.resolveDelta(d)
		r := refusals[i]
		if unidentified > 0 { // every entry was rejected
			r = &dmtv1.Refusal{Reason: ReasonRefused, Message: "rejected for an unknown reason: the first response was lost"}
		}
		if r != nil {
			c.recordLoss(d.account, RefusedError{Reason: r.GetReason(), Field: "entry", Message: r.GetMessage(), Sketches: 1}, d.asDropped())
			continue
		}
		c.stats.Sketches++
		c.stats.SketchBytes += uint64(len(b.entries[i].Sketch))
		c.stats.AckedValues += d.count
	}
}

// recordPartialLoss resolves a batch in which n unidentified sketches were rejected. Every account
// with a delta in the batch is notified. The caller holds Client.mu.
func (c *Client) recordPartialLoss(b *batch, n int) {
	e := RefusedError{Reason: ReasonRefused, Field: "entry", Sketches: uint64(n),
		Message: fmt.Sprintf("%d of %d sketches of a batch were rejected, but not identified: the first response was lost", n, len(b.deltas))}
	notified := make(map[*account]bool)
	for _, d := range b.deltas {
		c.resolveDelta(d)
		c.stats.InDoubt += d.count
		if !notified[d.account] {
			notified[d.account] = true
			d.account.losses.add(e)
			d.account.newLosses.add(e)
		}
	}
	c.stats.Sketches += uint64(len(b.deltas) - n)
	c.stats.RefusedSketches += uint64(n)
	c.queueDropReport(Dropped{Reason: ReasonRefused, Err: &e})
}

// handleRejected handles the permanent rejection of a whole batch. It usually fills the gap in the
// sequence numbers with an empty batch. The response to that also shows whether an earlier attempt
// was ingested after all.
func (c *Client) handleRejected(b *batch, cause error) {
	j := classify(cause)
	switch j.reason {
	case api.ReasonWindow, api.ReasonTooOldToDeduplicate, api.ReasonClusterID:
		// The cluster no longer recognises this producer.
		if j.reason == api.ReasonWindow && b.maybeIngested {
			c.resendUnderFallbackID(b, cause)
			return
		}
		c.requeueUnderNewProducer(b, j, cause)
		return
	case api.ReasonConflict:
		c.dissolveBatch(b, b.deltas, j, cause)
		return
	}
	c.mu.Lock()
	b.void = true
	if c.spool != nil {
		if _, ok := c.spool.batches[b]; ok {
			c.spoolBatch(b)
		}
	}
	c.mu.Unlock()
	if !c.awaitSpooled(b) {
		c.requeueOnClose(b)
		return
	}
	c.sendVoid(b, j, cause)
}

// sendVoid sends an empty batch under the sequence number of the rejected batch b. A nil cause
// means that an earlier process got the rejection. The deltas are then requeued, so that the
// cluster reports the reason again.
func (c *Client) sendVoid(b *batch, j retryDecision, cause error) {
	_, err := c.send(b, b.emptyProto())
	switch {
	case err == nil && cause == nil:
		c.dissolveBatch(b, nil, j, nil)
	case err == nil:
		c.requeueValid(b, j, cause)
	case errors.Is(err, errGaveUp):
		c.requeueOnClose(b)
	case classify(err).reason == api.ReasonConflict:
		// An earlier attempt was ingested, but its response was lost.
		c.handleAccepted(b, &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE})
	default:
		c.requeueUnderNewProducer(b, classify(err), joinErrors(cause, err))
	}
}

// requeueUnderNewProducer replaces the producer and requeues the deltas of b. If an attempt at b
// may have been ingested, it reports them as lost instead, since resending could ingest them twice.
func (c *Client) requeueUnderNewProducer(b *batch, j retryDecision, cause error) {
	c.replaceProducer(b, j, cause)
	if b.maybeIngested || len(b.deltas) > 0 && b.deltas[0].sends >= maxSends {
		c.dissolveBatch(b, b.deltas, j, cause)
	} else {
		c.dissolveBatch(b, nil, j, nil)
	}
}

// replaceProducer starts a new producer, unless the producer of b has already been replaced.
func (c *Client) replaceProducer(b *batch, j retryDecision, cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.producer != b.producer {
		return
	}
	c.producer = newProducer()
	if j.reason == api.ReasonWindow {
		c.producer = b.producer.nextIncarnation(b.cluster.id, time.Now())
	}
	c.cluster = clusterInfo{}
	c.log.Warn("starting a new producer", "error", cause)
}

// resendUnderFallbackID resends b under its fallback producer ID (window.SecondName). It is used
// when the cluster has lost earlier batches of the producer, and possibly b too. A later salvage
// checks the same fallback ID, so b is still ingested only once.
func (c *Client) resendUnderFallbackID(b *batch, cause error) {
	c.replaceProducer(b, classify(cause), cause)
	name := window.SecondName(b.producer.id, b.seq)
	message := b.toProto()
	message.Producer, message.Seq, message.Acked = name[:], 1, 0
	res, err := c.send(b, message)
	switch {
	case err == nil:
		c.handleAccepted(b, res)
	case errors.Is(err, errGaveUp):
		c.requeueOnClose(b)
	case classify(err).reason == api.ReasonConflict && len(b.deltas) > 0 && b.deltas[0].sends < maxSends:
		// A salvage is resubmitting the batch under its original ID, which the cluster now
		// recognises again. Retry under that ID.
		c.mu.Lock()
		defer c.mu.Unlock()
		b.deltas[0].sends++
		c.queue.replays = append(c.queue.replays, b)
	default:
		c.dissolveBatch(b, b.deltas, classify(err), joinErrors(cause, err))
	}
}

// requeueValid requeues the deltas of a rejected batch that did not cause the rejection, and
// records the others as lost. It is called once it is certain that the batch was not ingested.
func (c *Client) requeueValid(b *batch, j retryDecision, cause error) {
	rejected := b.deltas
	if len(b.deltas) > 0 && b.deltas[0].sends < maxSends {
		if i, ok := parseEntryIndex(j.field); ok && i < len(b.deltas) {
			rejected = b.deltas[i : i+1]
		} else if j.isTooLarge(cause) && len(b.deltas) > 1 {
			rejected = nil
			c.mu.Lock()
			c.queue.batchLimit = max(maxBatchBytes/maxSplit, b.wireSize()/2)
			c.mu.Unlock()
		}
	}
	c.dissolveBatch(b, rejected, j, cause)
}

// maxSplit is the largest factor by which the batch size limit shrinks when the cluster or a proxy
// rejects batches as too large.
const maxSplit = 4096

// isTooLarge reports whether the batch was rejected because of its size.
func (j retryDecision) isTooLarge(err error) bool {
	return j.reason == api.ReasonTooLarge || j.reason == api.ReasonTooManyEntries ||
		j.reason == "" && connect.CodeOf(err) == connect.CodeResourceExhausted
}

func (b *batch) wireSize() (n int64) {
	for _, d := range b.deltas {
		n += d.wireSize()
	}
	return n
}

// parseEntryIndex extracts the entry index from a field path such as batches[0].entries[17].sketch.
func parseEntryIndex(field string) (int, bool) {
	_, rest, ok := strings.Cut(field, "entries[")
	if !ok {
		return 0, false
	}
	digits, _, ok := strings.Cut(rest, "]")
	i, err := strconv.Atoi(digits)
	return i, ok && err == nil && i >= 0
}

// dissolveBatch resolves the sequence number of b and records the rejected deltas as lost. It puts
// the other deltas at the front of the queue, to be sent in a new batch.
func (c *Client) dissolveBatch(b *batch, rejected []*delta, j retryDecision, cause error) {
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
	c.mu.Lock()
	defer c.mu.Unlock()
	b.producer.resolveSeq(b.seq)
	c.unspoolBatch(b)
	var requeued []*delta
	for _, d := range b.deltas {
		if !isRejected[d] {
			c.spoolDelta(d)
			requeued = append(requeued, d)
			continue
		}
		c.resolveDelta(d)
		c.recordLoss(d.account, RefusedError{Reason: j.reason, Field: j.field, Limit: j.limit, Message: message, Sketches: 1}, d.asDropped())
	}
	c.queue.ready = append(requeued, c.queue.ready...)
}

// requeueOnClose returns the deltas of an unfinished batch to the queue during Close, so that
// abandonPending counts them. The spool still holds them as a batch.
func (c *Client) requeueOnClose(b *batch) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue.ready = append(b.deltas, c.queue.ready...)
}

// abandonPending empties the queue during Close and returns the numbers of unresolved values and
// batches. It records the values as lost unless they are spooled.
func (c *Client) abandonPending(spooled bool, unsent *UnsentError) (values, batches uint64) {
	cause := ""
	if unsent != nil {
		cause = ": " + unsent.Err.Error()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for a := range c.accounts {
		a.releaseHeld()
	}
	batches = c.producer.next - 1 - c.producer.low - uint64(len(c.producer.resolved)) + uint64(len(c.queue.replays))
	for _, b := range c.queue.replays {
		c.queue.ready = append(c.queue.ready, b.deltas...)
	}
	c.queue.replays = nil
	for _, d := range c.queue.ready {
		values += d.count
		if spooled {
			continue
		}
		c.resolveDelta(d)
		message := "not sent before the client was closed"
		if d.sends > 0 {
			message = "not acknowledged before the client was closed: may have been counted"
		}
		c.recordLoss(d.account, RefusedError{Reason: ReasonClosed, Message: message + cause, Sketches: 1}, d.asDropped())
	}
	c.queue.ready = nil
	return values, batches
}
