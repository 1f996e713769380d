package client

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	// maxBatchBytes and maxBatchEntries bound a batch. Larger batches need fewer requests; smaller
	// ones share the Raft log more fairly and are cheaper to retry. api.MaxRequestBytes is eight
	// times maxBatchBytes.
	maxBatchBytes   = 1 << 20
	maxBatchEntries = api.MaxBatchEntries

	// compressMinBytes is the smallest request that is compressed. It is large enough to exclude a
	// batch with one sketch of 1,000 values, which gzip would enlarge by 10 to 25 bytes.
	//
	// Larger batches compress well, because their names repeat. The saving is 75 % with 10 values
	// per sketch, 50 % with 100, and 25 % with 1,000. gzip runs at 20 to 100 MB/s
	// (BenchmarkCompress). DESIGN.md compares it with zstd.
	compressMinBytes = 512

	// maxSendsPerDelta is the maximum number of batches that one delta is put into. A delta needs a
	// new batch when the cluster rejects its batch because of other deltas.
	maxSendsPerDelta = 16

	// clusterInfoTTL is how long the cached clusterInfo stays valid without an acknowledgement. The
	// client then fetches it again and starts a new producer, because the cluster forgets an idle
	// producer after a week.
	clusterInfoTTL = 24 * time.Hour
)

// clusterInfo caches the settings and the log clock of the cluster.
type clusterInfo struct {
	id          string
	precision   int
	baseWidth   window.Width
	clockMs     int64     // latest log clock received, in Unix milliseconds
	confirmedAt time.Time // time of the last response that confirmed these fields
}

func (c *clusterInfo) isFresh(now time.Time) bool {
	return c.precision != 0 && now.Sub(c.confirmedAt) < clusterInfoTTL
}

// batch is a set of deltas that is sent under one sequence number.
type batch struct {
	producer       *producer
	seq            uint64
	clusterClockMs int64
	clusterInfo    clusterInfo
	deltas         []*delta
	// the deltas as they are sent; they are encoded once, so that every attempt sends the same
	// bytes
	encodedDeltas []record.Entry
	maybeIngested bool // an earlier attempt may have been ingested
	// the cluster rejected the batch, or the client withdrew it; the client sends, or has sent, an
	// empty batch to use up its sequence number
	wasRejected bool
	// all of the producer's batches up to this sequence number were acknowledged before this batch
	// was built
	producerAckedSeq  uint64
	lostBatchesReport *dmtv1.Acknowledged
	losses            []*dmtv1.LossReport // travel with the batch, but are no part of it

	// The remaining fields are needed only if the client has a spool.
	createdUnix      int64 // time when the batch was built, in Unix seconds
	mayBeInSpool     bool  // the spool file may hold some version of the batch
	isCurrentInSpool bool  // the spool file holds the current version of the batch
	isRecovered      bool  // an earlier process has built the batch
}

// startQueuedBatches starts sending queued batches, up to Options.MaxInFlight at a time. The caller
// holds sender.mu.
func (s *sender) startQueuedBatches() {
	for len(s.batchesInFlight) < s.options.MaxInFlight && s.ctx.Err() == nil {
		if i := slices.IndexFunc(s.queue.batchesToResend, s.isBatchDue); i >= 0 {
			b := s.queue.batchesToResend[i]
			s.queue.batchesToResend = slices.Delete(s.queue.batchesToResend, i, i+1)
			s.batchesInFlight[b] = struct{}{}
			s.wg.Go(func() { s.deliverBatch(b) })
			continue
		}
		needsEmptyBatch := s.lossReport.isDue()
		if len(s.queue.readyDeltas) == 0 && !needsEmptyBatch {
			return
		}
		if !s.clusterInfo.isFresh(time.Now()) || s.nodeClock.needsStatus {
			s.requestClusterInfo()
			return
		}
		s.leaveStaleProducer()
		if !s.producer.hasCapacity() {
			return
		}

		var b *batch
		if needsEmptyBatch {
			b = s.newBatch() // it is not spooled: after a crash, nothing follows the gap for long
		} else if b = s.nextBatch(); b == nil {
			return
		}
		s.attachLosses(b)

		s.batchesInFlight[b] = struct{}{}
		s.wg.Go(func() { s.deliverBatch(b) })
	}
}

// nextBatch builds a batch from the oldest queued deltas and assigns its sequence number. It
// returns nil if the spool holds all of them back. The caller holds sender.mu.
func (s *sender) nextBatch() *batch {
	deltas := s.takeSendableDeltas()
	if len(deltas) == 0 {
		return nil
	}

	b := s.newBatchOf(deltas)
	s.spoolBatch(b)
	return b
}

// newBatchOf is newBatch for deltas that countFitting has accepted. The caller holds sender.mu.
func (s *sender) newBatchOf(deltas []*delta) *batch {
	b := s.newBatch()
	b.setDeltas(deltas)

	// After a restart, the deltas have the creation time of their batch. It must still show that their clock was wrong.
	newest := slices.MaxFunc(deltas, func(a, b *delta) int { return cmp.Compare(a.createdUnix, b.createdUnix) })
	if created := int64(newest.createdUnix); created > b.createdUnix || predatesDmt(created, s.now()) {
		b.createdUnix = created
	}
	return b
}

// setDeltas encodes deltas for the cluster of b. The result must not change between releases, because a restart
// builds the batch of a record.Mark again.
func (b *batch) setDeltas(deltas []*delta) {
	b.deltas = deltas
	b.encodedDeltas = make([]record.Entry, len(deltas))
	for i, d := range b.deltas {
		d.sendCount++
		b.encodedDeltas[i] = record.Entry{
			Metric: string(d.metric), Node: d.node,
			Start:  b.clusterInfo.baseWidth.Floor(d.bucketStart),
			Width:  int64(d.widenedBucketSeconds),
			Sketch: d.encodeAtPrecision(b.clusterInfo.precision),
		}
	}
}

// newBatch returns an empty batch with the next sequence number. The caller holds sender.mu.
func (s *sender) newBatch() *batch {
	now := time.Now()
	return &batch{
		producer:          s.producer,
		seq:               s.producer.assignSeq(),
		clusterClockMs:    s.clusterInfo.clockMs,
		clusterInfo:       s.clusterInfo,
		producerAckedSeq:  s.producer.ackedSeq(),
		lostBatchesReport: s.producer.replacedProducer.toProto(s.clusterInfo.id, now),
		createdUnix:       s.now().Unix(),
	}
}

// takeSendableDeltas removes the oldest deltas that may be sent from the queue, as many as fit into
// a batch. The caller holds sender.mu.
func (s *sender) takeSendableDeltas() []*delta {
	queue := s.queue.readyDeltas
	from := slices.IndexFunc(queue, s.isSendable)
	if from < 0 {
		return nil
	}

	to := from + s.countFitting(queue[from:], s.isSendable)
	deltas := slices.Clone(queue[from:to])

	if from > 0 {
		s.queue.readyDeltas = slices.Delete(queue, from, to)
	} else {
		clear(queue[:to]) // the array must not keep their recorders alive
		s.queue.readyDeltas = queue[to:]
	}
	return deltas
}

// countFitting returns how many of the first deltas are eligible and fit into a batch. A single one always fits. The
// caller holds sender.mu.
func (s *sender) countFitting(deltas []*delta, isEligible func(*delta) bool) int {
	roomBytes := min(s.batchLimitBytes(), s.batchRoomBytes())
	for i, d := range deltas {
		if i == maxBatchEntries || !isEligible(d) || d.hasEarlyClock() != deltas[0].hasEarlyClock() {
			return i
		}

		roomBytes -= d.wireBytes()
		if roomBytes < 0 {
			return max(i, 1)
		}
	}
	return len(deltas)
}

// batchLimitBytes returns the size of batches that suits the cluster and the link. The caller holds sender.mu.
func (s *sender) batchLimitBytes() int64 {
	return min(cmp.Or(s.queue.reducedMaxBatchBytes, maxBatchBytes), s.conn.uploads.batchLimitBytes())
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// requestClusterInfo starts fetchClusterInfo, unless it is running. The caller holds sender.mu.
func (s *sender) requestClusterInfo() {
	if !s.isFetchingClusterInfo {
		s.isFetchingClusterInfo = true
		s.wg.Go(s.fetchClusterInfo)
	}
}

// fetchClusterInfo requests the cluster's settings until it succeeds or the client is closed, and
// then resumes sending.
func (s *sender) fetchClusterInfo() {
	policy := retryPolicy{retryPermanentRejections: true, clock: s.clock}
	began := time.Now()
	status, err := callWithRetries(s.ctx, s.conn, policy, s.requestWriteStatus)
	s.conn.uploads.observeResponse(time.Since(began))

	s.mu.Lock()
	defer s.mu.Unlock()
	s.isFetchingClusterInfo = false
	if err != nil {
		return // the client is closed
	}

	s.requestDrain()
	if s.clusterInfo.isFresh(time.Now()) {
		s.startQueuedBatches() // only the clock was needed
		return
	}
	if s.producer.hasNoPendingBatches() {
		s.startNextProducer()
	} else {
		s.producer.mayHaveExpired = true
	}
	s.clusterInfo = clusterInfo{
		id:          status.GetClusterId(),
		precision:   int(status.GetPrecision()),
		baseWidth:   finestTierWidth(status.GetTiers()),
		clockMs:     status.GetClock().AsTime().UnixMilli(),
		confirmedAt: time.Now(),
	}
	s.startQueuedBatches()
}

// requestWriteStatus makes one attempt to get the status of the cluster that receives the writes.
func (s *sender) requestWriteStatus(ctx context.Context, m *member) (*dmtv1.StatusResponse, error) {
	sent := s.readClocks()
	res, err := m.Status(ctx, &dmtv1.StatusRequest{Clusters: new(api.ContactWrites)})
	if err == nil {
		err = writeClusterError(res)
	}
	if err != nil {
		return nil, err
	}
	if res.GetClusterId() == "" || !validPrecision(res.GetPrecision()) {
		return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader}, "the cluster has not formed yet")
	}

	if err := s.observeStatus(sent, res); err != nil {
		return nil, err
	}
	return res, nil
}

func validPrecision(p uint32) bool { return p >= sketch.MinPrecision && p <= sketch.MaxPrecision }

// finestTierWidth returns the bucket width of the finest tier.
func finestTierWidth(tiers []*dmtv1.Tier) window.Width {
	if len(tiers) > 0 {
		if d, err := window.ParseDuration(tiers[0].GetWidth()); err == nil && d >= time.Second {
			return window.Width(d / time.Second)
		}
	}
	return bucketSeconds
}

// toProto returns the wire form of the batch. Every attempt sends the same bytes, by which the
// cluster recognises a retry.
func (b *batch) toProto() *dmtv1.Batch {
	m := b.emptyProto()
	m.Entries = make([]*dmtv1.Entry, len(b.encodedDeltas))
	for i, e := range b.encodedDeltas {
		m.Entries[i] = &dmtv1.Entry{Metric: e.Metric, Node: e.Node, Start: e.Start, Sketch: e.Sketch, WidthS: uint32(e.Width)}
	}
	return m
}

// emptyProto returns the wire form of the batch without entries. Sending it uses up the sequence
// number of a rejected batch, so that the numbers have no gap.
func (b *batch) emptyProto() *dmtv1.Batch {
	return &dmtv1.Batch{
		Producer: b.producer.id[:], Seq: b.seq, SeenMs: b.clusterClockMs, ClusterId: b.clusterInfo.id, Acked: b.producerAckedSeq, Before: b.lostBatchesReport,
	}
}

// encodeAtPrecision returns the delta's encoded sketch at the given precision. The two differ only if the
// delta was encoded before the cluster's precision was known, or for another cluster.
func (d *delta) encodeAtPrecision(precision int) []byte {
	if int(d.precision) == precision {
		return d.encodedSketch
	}
	var s sketch.Sketch
	if s.UnmarshalBinary(d.encodedSketch) != nil {
		return d.encodedSketch // an older release spooled an unreadable sketch, which the cluster will reject
	}
	s.Coarsen(precision)
	s.Refine(precision)
	data, _ := s.AppendBinary(nil)
	return data
}

// deliverBatch sends a batch until it is acknowledged or rejected, or the client is closed, and
// handles the outcome.
func (s *sender) deliverBatch(b *batch) {
	switch {
	case !s.awaitBatchSpooled(b): // b is back in the queue
	case b.wasRejected:
		s.sendEmptyBatch(b, retryDecision{}, nil)
	default:
		s.sendBatch(b)
	}
	s.mu.Lock()
	defer s.mu.Unlock()

	// A stale spool holds back older deltas, so new ones bring a wait for those no closer to its end. But the
	// deltas of a closed client run out.
	if !s.isSpoolStale() || b.mayBeInSpool || s.closed && len(b.deltas) > 0 {
		s.clock.restart()
	}

	if s.isSpoolStale() && b.mayBeInSpool {
		s.parkUndrainableDeltas()
	}

	delete(s.batchesInFlight, b)
	s.backpressureTimedOut = false
	close(s.batchDone)
	s.batchDone = make(chan struct{})
	s.requestDrain()
	s.startQueuedBatches()
}

// sendBatch sends b itself, and handles the outcome.
func (s *sender) sendBatch(b *batch) {
	res, err := s.sendWithRetries(b, b.toProto(), b.losses, func() bool { return s.shouldWithdraw(b) })
	switch {
	case err == nil:
		s.handleAcceptedBatch(b, res)
	case errors.Is(err, errOutcomeUnknown):
		s.requeueOnClose(b)
	case errors.Is(err, errWithdrawn):
		if s.spoolRejection(b) {
			s.sendEmptyBatch(b, retryDecision{}, nil)
		}
	default:
		s.handleRejectedBatch(b, err)
	}
}

// shouldWithdraw reports whether b is too large for a link that keeps pausing, and can be replaced with smaller batches.
func (s *sender) shouldWithdraw(b *batch) bool {
	if !s.conn.uploads.isFlapping() {
		return false
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	// An earlier call may have sent the whole batch, and an unwritable spool would hold back the empty one.
	mayHaveBeenSent := b.isRecovered || s.queue.setAsideBatches[b] != nil
	isHeld := s.hasHeldDeltas(b) && b != s.spool.markedBatch

	// The factor keeps new batches from being withdrawn whenever the limit falls a little.
	return !b.wasRejected && !mayHaveBeenSent && !isHeld && len(b.deltas) > 1 && b.wireBytes() > 2*s.batchLimitBytes()
}

// sendWithRetries sends message until it is acknowledged or rejected, or the client is closed. The
// message is either the wire form of b, or an empty batch with the sequence number of b. shouldWithdraw may be nil.
func (s *sender) sendWithRetries(b *batch, message *dmtv1.Batch, losses []*dmtv1.LossReport, shouldWithdraw func() bool) (*dmtv1.BatchResult, error) {
	request := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{message}, Losses: losses}
	policy := retryPolicy{batchBytes: int64(proto.Size(request)), clock: s.clock, shouldWithdraw: shouldWithdraw}
	if shouldWithdraw != nil {
		policy.shouldRebuild = func() bool { return s.shouldRebuild(b) }
	}
	res, err := callWithRetries(s.ctx, s.conn, policy, s.withClockCheck(b, request, b.withDoubt(newIngestAttempt(request))))
	if err != nil {
		return nil, err
	}
	s.updateClusterInfo(res)
	return res.GetResults()[0], nil
}

// ingestAttempt makes one attempt at an ingest request.
type ingestAttempt = func(context.Context, *member) (*dmtv1.IngestResponse, error)

// withDoubt extends try, which sends b, to maintain b.maybeIngested and to tell a gateway of it.
func (b *batch) withDoubt(try ingestAttempt) ingestAttempt {
	return func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		if b.maybeIngested {
			ctx = api.WithHeader(ctx, http.Header{api.InDoubtHeader: {"1"}})
		}

		res, err := try(ctx, m)
		if err != nil && mayHaveTakenEffect(err) {
			b.maybeIngested = true
		}
		return res, err
	}
}

// mayHaveTakenEffect reports whether a cluster may have applied a write that has failed with err.
func mayHaveTakenEffect(err error) bool {
	decision := classifyError(err)
	wasNotForwarded := decision.reason == api.ReasonClusterUnavailable && decision.invalidField == api.FieldConnection
	return decision.kind == failureRetryable && !wasNotForwarded && !isConnectError(err)
}

// newIngestAttempt returns a function that makes one attempt at a request with a single batch.
func newIngestAttempt(request *dmtv1.IngestRequest) ingestAttempt {
	return func(ctx context.Context, m *member) (*dmtv1.IngestResponse, error) {
		res, err := m.Ingest(ctx, request)
		if err == nil && len(res.GetResults()) != 1 {
			return nil, connect.NewError(connect.CodeUnknown, errors.New("ingest response does not have exactly one result"))
		}
		return res, err
	}
}

// updateClusterInfo updates the cached log clock, precision and send spread from an ingest response.
func (s *sender) updateClusterInfo(res *dmtv1.IngestResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if res.GetClusterId() != s.clusterInfo.id {
		return
	}
	s.clusterInfo.confirmedAt = time.Now()
	s.requestedSpread = min(time.Duration(res.GetSendSpreadMs())*time.Millisecond, api.MaxSendSpread)
	// Ignore a slightly older log clock, since responses can arrive out of order. A clock that is
	// over an hour older was set back by an operator, so adopt it. Otherwise new batches would
	// carry a future time, and the cluster would have to remember this producer until then.
	if clockMs := res.GetClockMs(); clockMs > s.clusterInfo.clockMs || clockMs < s.clusterInfo.clockMs-time.Hour.Milliseconds() {
		s.clusterInfo.clockMs = clockMs
	}
	if validPrecision(res.GetPrecision()) {
		s.clusterInfo.precision = int(res.GetPrecision())
	}
}
