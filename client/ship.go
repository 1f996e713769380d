package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"connectrpc.com/connect"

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

	// compressMinBytes is the size from which a request is compressed. Sketches are dense, but the
	// names in a batch repeat. At 20 to 100 MB/s, gzip saves 75 % with 10 values per sketch, 50 %
	// with 100 and 25 % with 1,000. It adds 10 to 25 bytes to a batch of one sketch
	// (BenchmarkCompress), and one sketch of 1,000 values is below this threshold. DESIGN.md
	// compares gzip with zstd.
	compressMinBytes = 512

	// maxSends bounds how often a delta is put into a new batch after its batch was rejected
	// because of other deltas.
	maxSends = 16

	// clusterInfoTTL is how long the client may go without an acknowledgement before it fetches the
	// log clock again and starts a new producer. The cluster forgets an idle producer after a week.
	clusterInfoTTL = 24 * time.Hour

	// maxSkew is the difference between the local clock and the log clock above which a warning is
	// logged, at most once per skewWarningInterval. From a skew of 10 s, all values land in the
	// wrong bucket.
	maxSkew             = 5 * time.Second
	skewWarningInterval = time.Hour
)

// clusterInfo caches the settings and the log clock of the cluster.
type clusterInfo struct {
	id          string
	precision   int
	baseWidth   window.Width
	clockMs     int64     // latest log clock received, in Unix milliseconds
	confirmedAt time.Time // time of the last response that confirmed these fields
}

func (k *clusterInfo) isFresh(now time.Time) bool {
	return k.precision != 0 && now.Sub(k.confirmedAt) < clusterInfoTTL
}

// batch is a set of deltas that is sent under one sequence number.
type batch struct {
	producer      *producer
	seq           uint64
	seenMs        int64
	cluster       clusterInfo
	deltas        []*delta
	entries       []record.Entry // the deltas in wire form; every attempt sends the same bytes
	maybeIngested bool           // an earlier attempt may have been ingested
	acked         uint64         // producer.acked() when the batch was numbered
	lossReport    *dmtv1.Acknowledged

	// The remaining fields are used by the spool.
	created  int64 // time when the batch was numbered, in Unix seconds
	void     bool  // the batch was rejected, and an empty batch may have been sent under its number
	stored   bool  // the spool file may hold some version of the batch
	upToDate bool  // the spool file holds the current version of the batch
}

// dispatch starts sending queued batches, up to Options.MaxInFlight at a time. The caller holds
// Client.mu.
func (c *Client) dispatch() {
	for c.inFlight < c.options.MaxInFlight && c.ctx.Err() == nil {
		if len(c.queue.replays) > 0 {
			b := c.queue.replays[0]
			c.queue.replays = c.queue.replays[1:]
			c.inFlight++
			c.wg.Go(func() { c.deliver(b) })
			continue
		}
		if len(c.queue.ready) == 0 {
			return
		}
		if !c.cluster.isFresh(time.Now()) {
			if !c.fetchingCluster {
				c.fetchingCluster = true
				c.wg.Go(c.fetchClusterInfo)
			}
			return
		}
		if !c.producer.hasCapacity() {
			return
		}
		b := c.nextBatch()
		if b == nil {
			return
		}
		c.inFlight++
		c.wg.Go(func() { c.deliver(b) })
	}
}

// nextBatch builds and numbers a batch from the oldest ready deltas. It returns nil if no delta can
// be sent until the spool is writable again. The caller holds Client.mu.
func (c *Client) nextBatch() *batch {
	if c.spool != nil && c.spool.commitErr != nil {
		// Deltas in the spool file must wait until it can be updated, or a crash would send them
		// twice. Newer deltas may overtake them.
		slices.SortStableFunc(c.queue.ready, func(a, b *delta) int { return cmp.Compare(boolToInt(a.stored), boolToInt(b.stored)) })
		if c.queue.ready[0].stored {
			return nil
		}
	}
	limit := c.queue.batchLimit
	if limit == 0 {
		limit = maxBatchBytes
	}
	n, bytes := 0, int64(0)
	for n < len(c.queue.ready) && n < maxBatchEntries && (n == 0 || c.isSendable(c.queue.ready[n])) {
		bytes += c.queue.ready[n].wireSize()
		if n > 0 && bytes > limit {
			break
		}
		n++
	}
	now := time.Now()
	b := &batch{
		producer:   c.producer,
		seq:        c.producer.assignSeq(),
		seenMs:     c.cluster.clockMs,
		cluster:    c.cluster,
		deltas:     c.queue.ready[:n:n],
		entries:    make([]record.Entry, n),
		acked:      c.producer.acked(),
		lossReport: c.producer.previous.toProto(c.cluster.id, now),
		created:    now.Unix(),
	}
	for i, d := range b.deltas {
		d.sends++
		b.entries[i] = record.Entry{
			Metric: string(d.metric), Node: d.node,
			Start:  b.cluster.baseWidth.Floor(d.start),
			Width:  d.width,
			Sketch: d.encodedAt(b.cluster.precision),
		}
	}
	c.queue.ready = c.queue.ready[n:]
	c.spoolBatch(b)
	return b
}

// isSendable reports whether d may be put into a batch. It may not while it is stored in a spool
// that cannot be written.
func (c *Client) isSendable(d *delta) bool {
	return c.spool == nil || c.spool.commitErr == nil || !d.stored
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// fetchClusterInfo requests the cluster's settings until it succeeds or the client is closed, and
// then resumes sending.
func (c *Client) fetchClusterInfo() {
	status, err := attempt(c.ctx, c, retryPolicy{retryRejected: true}, func(ctx context.Context, m *member) (*connect.Response[dmtv1.StatusResponse], error) {
		res, err := m.Status(ctx, connect.NewRequest(&dmtv1.StatusRequest{}))
		if err == nil && (res.Msg.GetClusterId() == "" || !validPrecision(res.Msg.GetPrecision())) {
			return nil, api.Error(connect.CodeUnavailable, api.ErrorDetail{Reason: api.ReasonNoLeader}, "the cluster has not formed yet")
		}
		return res, err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fetchingCluster = false
	if err != nil {
		return // the client is closed
	}
	if before := c.producer.previous; c.producer.isIdle() {
		c.producer = newProducer()
		c.producer.previous = before
	} else {
		c.producer.mayHaveExpired = true
	}
	c.cluster = clusterInfo{
		id:          status.Msg.GetClusterId(),
		precision:   int(status.Msg.GetPrecision()),
		baseWidth:   baseWidth(status.Msg.GetTiers()),
		clockMs:     status.Msg.GetClock().AsTime().UnixMilli(),
		confirmedAt: time.Now(),
	}
	c.dispatch()
}

func validPrecision(p uint32) bool { return p >= sketch.MinPrecision && p <= sketch.MaxPrecision }

// baseWidth returns the bucket width of the finest tier.
func baseWidth(tiers []*dmtv1.Tier) window.Width {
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
	m.Entries = make([]*dmtv1.Entry, len(b.entries))
	for i, e := range b.entries {
		m.Entries[i] = &dmtv1.Entry{Metric: e.Metric, Node: e.Node, Start: e.Start, Sketch: e.Sketch, WidthS: uint32(e.Width)}
	}
	return m
}

// emptyProto returns the wire form of the batch without entries. Sending it resolves the sequence
// number of a rejected batch.
func (b *batch) emptyProto() *dmtv1.Batch {
	return &dmtv1.Batch{
		Producer: b.producer.id[:], Seq: b.seq, SeenMs: b.seenMs, ClusterId: b.cluster.id, Acked: b.acked, Before: b.lossReport,
	}
}

// encodedAt returns the encoded sketch at no more than the given precision. Only deltas that were
// drained before the cluster's precision was known need re-encoding.
func (d *delta) encodedAt(precision int) []byte {
	if int(d.precision) <= precision {
		return d.data
	}
	var s sketch.Sketch
	if s.UnmarshalBinary(d.data) != nil {
		return d.data // unreachable, since the client encoded it; the cluster would reject it
	}
	s.Coarsen(precision)
	data, _ := s.AppendBinary(nil)
	return data
}

// deliver sends a batch until it is resolved or the client is closed, and handles the outcome.
func (c *Client) deliver(b *batch) {
	switch {
	case !c.awaitSpooled(b):
		c.requeueOnClose(b)
	case b.void:
		c.sendVoid(b, retryDecision{}, nil)
	default:
		res, err := c.send(b, b.toProto())
		switch {
		case err == nil:
			c.handleAccepted(b, res)
		case errors.Is(err, errGaveUp):
			c.requeueOnClose(b)
		default:
			c.handleRejected(b, err)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.inFlight--
	c.stalled = false
	close(c.batchDone)
	c.batchDone = make(chan struct{})
	c.dispatch()
}

// send sends message, a wire form of b, and retries until it is acknowledged or rejected, or the
// client is closed.
func (c *Client) send(b *batch, message *dmtv1.Batch) (*dmtv1.BatchResult, error) {
	request := &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{message}}
	res, err := attempt(c.ctx, c, retryPolicy{maybeApplied: &b.maybeIngested}, ingestAttempt(request))
	if err != nil {
		return nil, err
	}
	c.updateClusterInfo(res.Msg)
	return res.Msg.GetResults()[0], nil
}

// ingestAttempt returns a function that makes one attempt at a request with a single batch.
func ingestAttempt(request *dmtv1.IngestRequest) func(context.Context, *member) (*connect.Response[dmtv1.IngestResponse], error) {
	return func(ctx context.Context, m *member) (*connect.Response[dmtv1.IngestResponse], error) {
		res, err := m.Ingest(ctx, connect.NewRequest(request))
		if err == nil && len(res.Msg.GetResults()) != 1 {
			return nil, connect.NewError(connect.CodeUnknown, errors.New("ingest response does not have exactly one result"))
		}
		return res, err
	}
}

// updateClusterInfo updates the cached log clock and precision from an ingest response.
func (c *Client) updateClusterInfo(res *dmtv1.IngestResponse) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if res.GetClusterId() != c.cluster.id {
		return
	}
	c.cluster.confirmedAt = time.Now()
	c.warnOfSkew(c.cluster.confirmedAt, res.GetClockMs())
	// Responses can be reordered by seconds, so ignore small steps back. A step of over an hour
	// means that the log clock was reset. Follow it, or the cluster would have to remember this
	// producer until its clock reaches the old time again.
	if clockMs := res.GetClockMs(); clockMs > c.cluster.clockMs || clockMs < c.cluster.clockMs-time.Hour.Milliseconds() {
		c.cluster.clockMs = clockMs
	}
	if validPrecision(res.GetPrecision()) {
		c.cluster.precision = int(res.GetPrecision())
	}
}

// warnOfSkew logs a warning if the local clock differs too much from the log clock, which is
// current right after an ingest. The caller holds Client.mu.
func (c *Client) warnOfSkew(now time.Time, clockMs int64) {
	skew := now.Sub(time.UnixMilli(clockMs))
	if skew.Abs() > maxSkew && now.Sub(c.skewWarnedAt) > skewWarningInterval {
		c.skewWarnedAt = now
		c.log.Warn("local clock differs from the cluster's clock", "ahead", skew)
	}
}
