package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/client/internal/record"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// loadPart is how many values of a load are sketched together. What a batch holds
// follows from it, and the cluster knows a batch by its number alone: with another
// size, a load that is repeated over the upgrade may count values twice or not at all.
// A sketch counts as loadSketch values there: a part has at most 1,000.
const (
	loadPart   = 20_000
	loadSketch = 20
)

// LoadOptions say how a Load goes about it. The zero value is right for most.
type LoadOptions struct {
	// Timeout bounds the time in which the cluster acknowledges no batch of the Load.
	// A single batch may take longer while others get through. If a busy cluster asks
	// for a retry delay, the longest such delay is added once. 0 is 30 s.
	Timeout time.Duration

	// OnWait is called from within the methods of the Load, at most once a second,
	// while they wait for a cluster that rejects batches for now or does not answer.
	// It may be nil.
	OnWait func(LoadWait)

	// OnRefused is called, from within the methods of the Load, for values that the
	// cluster refused with one reason, "too_old" or "too_new". They are named by
	// their position: 0 is the first value that was added. A sketch has one position,
	// whatever it holds. Nil is not called.
	OnRefused func(reason string, positions []uint64)
}

// LoadStats say what became of the values of a Load so far.
type LoadStats struct {
	Counted uint64            // acknowledged to this Load
	Known   uint64            // not sent, as they were settled when the same was loaded before
	Refused map[string]uint64 // by the cluster, by reason

	Sketches, Batches uint64 // that this Load sent and the cluster acknowledged
}

// Load counts values that are all there already, such as those of a file, once,
// however often they are loaded. Its id stands for the values: a hash of them and of
// what they are counted for is a good one. A load that was interrupted goes on where
// the cluster has it when the same values are added again, in the same order, to a
// Load with the same id; values that are counted are not sent again. The cluster
// remembers a load for a week after its last batch.
//
// A Load is not safe for concurrent use.
type Load struct {
	client  *Client
	options LoadOptions
	id      [16]byte

	cluster string
	scale   int // of the sketches
	base    window.Width
	seenMs  int64
	low     uint64 // all batches up to this number are settled from before

	added   uint64 // positions of the parts that were cut
	rows    map[loadRow]uint32
	entries []loadEntry // of the part, in the order of their first value
	entryOf []uint32    // of each position of the part
	size    int         // of the part, see loadPart

	seq    uint64
	flying []*loadBatch // oldest first
	stats  LoadStats
	err    error

	watchdog *loadWatchdog
	reportAt time.Time // earliest time of the next OnWait
}

type loadRow struct {
	metric, node string
	start, width int64
}

type loadEntry struct {
	record.Entry
	values sketch.Sketch
}

// loadBatch is on its way until done is closed.
type loadBatch struct {
	message   *dmtv1.Batch
	positions [][]uint64 // of each entry
	values    []uint64   // how many each entry has

	done   chan struct{}
	result *dmtv1.BatchResult
	err    error
}

// Load begins to load the values that id stands for, or goes on with it.
func (c *Client) Load(ctx context.Context, id [16]byte, o LoadOptions) (*Load, error) {
	st, err := c.Status(ctx)
	if err != nil {
		return nil, err
	}
	if st.ClusterID == "" || len(st.Tiers) == 0 {
		return nil, fmt.Errorf("%w: the cluster has not formed yet", ErrUnavailable)
	}
	width, err := window.ParseDuration(st.Tiers[0].Width)
	if err != nil {
		return nil, fmt.Errorf("width of the finest tier: %w", err)
	}
	l := &Load{
		client: c, options: o, id: id, cluster: st.ClusterID, scale: st.Precision,
		base: window.Width(width / time.Second), seenMs: st.Clock.UnixMilli(),
		rows: make(map[loadRow]uint32), stats: LoadStats{Refused: make(map[string]uint64)},
	}
	l.watchdog = newLoadWatchdog(cmp.Or(o.Timeout, patience))
	l.low, err = l.settled(ctx)
	return l, err
}

// settled returns the number up to which the cluster has all batches.
func (l *Load) settled(ctx context.Context) (uint64, error) {
	s, err := l.client.Settled(ctx, [][16]byte{l.id})
	if err != nil {
		return 0, err
	}
	return s.Producers[l.id].Low, nil
}

// Resumed reports whether the cluster had any of the load before it began.
func (l *Load) Resumed() bool { return l.low > 0 }

// Stats says what became of the values so far, without those that are still on
// their way.
func (l *Load) Stats() LoadStats { return l.stats }

// AddInt counts an integer at its time. It now and then waits for the cluster. After
// an error the Load is of no more use, and the values that were added last are not
// counted; a new Load with the same id goes on.
func (l *Load) AddInt(ctx context.Context, metric, node string, at time.Time, v int64) error {
	return l.add(ctx, metric, node, at, sketch.Int(v))
}

// Add is AddInt for any finite number.
func (l *Load) Add(ctx context.Context, metric, node string, at time.Time, v float64) error {
	n, err := sketch.Float(v)
	if err != nil {
		return err
	}
	return l.add(ctx, metric, node, at, n)
}

func (l *Load) add(ctx context.Context, metric, node string, at time.Time, v sketch.Number) error {
	i, err := l.entry(loadRow{metric: metric, node: node, start: at.Unix()})
	if err != nil {
		return err
	}
	s := &l.entries[i].values
	if n, whole := v.Int64(); whole {
		s.AddInt(n)
	} else if err := s.Add(v.Float64()); err != nil {
		return err
	}
	return l.put(ctx, i, 1)
}

// AddSketch is AddInt for every value that s holds, as Client.Sketches has it: they were
// measured within width from a time. It does not change s and does not keep it. A bucket
// with nothing but s is then stored byte for byte as s is, unless s is more precise than the
// cluster, or is coarser and becomes a layer.
func (l *Load) AddSketch(ctx context.Context, metric, node string, at time.Time, width time.Duration, s *sketch.Sketch) error {
	row := loadRow{metric: metric, node: node, start: at.Unix(), width: int64(width / time.Second)}
	if row.width <= int64(l.base) {
		row.width = 0
	}
	i, err := l.entry(row)
	if err != nil {
		return err
	}
	e := &l.entries[i]
	if tooMany(s.Count(), e.values.Count()) {
		return overfull(s.Count())
	}
	fine := *s // merging takes the lower precision of both; the bins are only read
	fine.Refine(sketch.MaxPrecision)
	e.values.Merge(&fine)
	return l.put(ctx, i, loadSketch)
}

// entry returns the position of the entry of a row, whose start may be any time of its
// bucket.
func (l *Load) entry(row loadRow) (uint32, error) {
	if l.err != nil {
		return 0, l.err
	}
	at := row.start
	row.start = l.base.Floor(at)
	i, ok := l.rows[row]
	if ok {
		return i, nil
	}
	m, err := window.ParseMetric(row.metric)
	if err == nil {
		err = window.CheckNode(row.node)
	}
	if err != nil {
		return 0, refusal(err, "")
	}
	if at < window.MinTime || at >= window.MaxTime {
		return 0, &RefusedError{Reason: ReasonRange, Field: "time", Message: fmt.Sprintf("%v is outside the years 1 to 9999", time.Unix(at, 0))}
	}
	i = uint32(len(l.entries))
	l.rows[row] = i
	l.entries = append(l.entries, loadEntry{Entry: record.Entry{Metric: string(m), Node: row.node, Start: row.start, Width: row.width}})
	return i, nil
}

// put gives the next position to an entry, and cuts the part where it is full.
func (l *Load) put(ctx context.Context, entry uint32, size int) error {
	l.entryOf = append(l.entryOf, entry)
	if l.size += size; l.size < loadPart {
		return nil
	}
	return l.cut(ctx)
}

// Finish counts the values that were added last and waits until the cluster has
// acknowledged everything. It is for the end of the values only: where they break off
// early, leave the Load alone.
func (l *Load) Finish(ctx context.Context) error {
	if l.err != nil {
		return l.err
	}
	if err := l.cut(ctx); err != nil {
		return err
	}
	return l.await(0)
}

// cut sends the part.
func (l *Load) cut(ctx context.Context) error {
	if l.err = context.Cause(ctx); l.err != nil {
		return l.await(0)
	}
	positions := make([][]uint64, len(l.entries))
	for i, entry := range l.entryOf {
		positions[entry] = append(positions[entry], l.added+uint64(i))
	}
	first, bytes := 0, 0
	for i := range l.entries {
		e := &l.entries[i]
		e.values.Coarsen(l.scale)
		e.Sketch, _ = e.values.AppendBinary(nil) // the error is always nil
		size := len(e.Sketch) + len(e.Metric) + len(e.Node) + 16
		if i > first && (bytes+size > batchBytes || i-first == batchEntries) {
			if err := l.send(ctx, l.entries[first:i], positions[first:i]); err != nil {
				return err
			}
			first, bytes = i, 0
		}
		bytes += size
	}
	if first < len(l.entries) {
		if err := l.send(ctx, l.entries[first:], positions[first:]); err != nil {
			return err
		}
	}
	l.added += uint64(len(l.entryOf))
	clear(l.rows)
	l.entries, l.entryOf, l.size = nil, l.entryOf[:0], 0
	return nil
}

func (l *Load) send(ctx context.Context, entries []loadEntry, positions [][]uint64) error {
	l.seq++
	if l.seq <= l.low {
		for i := range entries {
			l.stats.Known += entries[i].values.Count()
		}
		return nil
	}
	if err := l.await(sendAhead - 1); err != nil {
		return err
	}
	b := &loadBatch{positions: positions, values: make([]uint64, len(entries)), done: make(chan struct{}), message: &dmtv1.Batch{
		Producer: l.id[:], Seq: l.seq, SeenMs: l.seenMs, ClusterId: l.cluster, Entries: make([]*dmtv1.Entry, len(entries)),
	}}
	for i := range entries {
		e := &entries[i]
		b.message.Entries[i] = &dmtv1.Entry{Metric: e.Metric, Node: e.Node, Start: e.Start, Sketch: e.Sketch, WidthS: uint32(e.Width)}
		b.values[i] = e.values.Count()
	}
	return l.start(ctx, b)
}

// Mark makes the cluster remember other ids for a week from now, without any values:
// Client.Settled then lists them as producers. A caller can record facts about its loads
// that way, such as that one is complete. Mark first waits for the batches in flight. An id
// must not be that of a Load with values.
func (l *Load) Mark(ctx context.Context, ids ...[16]byte) error {
	if err := l.await(0); err != nil || len(ids) == 0 {
		return err
	}
	known, err := l.client.Settled(ctx, ids)
	if err != nil {
		return err
	}
	for _, id := range ids {
		// Only a new sequence number renews a producer.
		message := &dmtv1.Batch{Producer: id[:], Seq: known.Producers[id].Low + 1, SeenMs: l.seenMs, ClusterId: l.cluster}
		if l.err = l.start(ctx, &loadBatch{message: message, done: make(chan struct{})}); l.err != nil {
			break
		}
	}
	return l.await(0)
}

// start delivers a batch in the background.
func (l *Load) start(ctx context.Context, b *loadBatch) error {
	l.client.mu.Lock()
	defer l.client.mu.Unlock()
	if l.client.closed {
		return ErrClosed
	}
	l.flying = append(l.flying, b)
	l.client.work.Go(func() {
		defer close(b.done)
		b.result, b.err = l.deliver(ctx, b)
	})
	return nil
}

// deliver returns the result of a batch. If it fails, the other batches end too.
func (l *Load) deliver(ctx context.Context, b *loadBatch) (*dmtv1.BatchResult, error) {
	watched, done := l.watchdog.startBatch(ctx)
	defer done()
	stop := context.AfterFunc(l.client.life, func() { l.watchdog.abort(ErrClosed) })
	defer stop()
	result, err := l.ingest(watched, b.message)
	if err != nil {
		if watched.Err() != nil && ctx.Err() == nil {
			return nil, context.Cause(l.watchdog.ctx)
		}
		l.watchdog.abort(err)
		return nil, err
	}
	values := uint64(0)
	for _, n := range b.values {
		values += n
	}
	l.watchdog.recordAck(values)
	return result, nil
}

// ingest sends a batch until it is acknowledged or refused, or ctx ends.
func (l *Load) ingest(ctx context.Context, message *dmtv1.Batch) (*dmtv1.BatchResult, error) {
	try := ingestOne(&dmtv1.IngestRequest{Batches: []*dmtv1.Batch{message}})
	res, err := attempt(ctx, l.client, policy{asked: true}, func(ctx context.Context, m *member) (*connect.Response[dmtv1.IngestResponse], error) {
		res, err := try(ctx, m)
		if err != nil {
			l.watchdog.recordFailedTry(err)
		}
		return res, err
	})
	if err == nil {
		return res.Msg.GetResults()[0], nil
	}
	err = typed(err)
	if late := (*RefusedError)(nil); errors.As(err, &late) && late.Reason == api.ReasonTooOldToDeduplicate {
		// Somebody who loads the same may be further.
		if low, asked := l.settled(ctx); asked == nil && message.GetSeq() <= low {
			return &dmtv1.BatchResult{Status: dmtv1.BatchResult_DUPLICATE}, nil
		}
	}
	return nil, err
}

// await waits until at most so many batches are on their way, and for all of them
// after an error.
func (l *Load) await(most int) error {
	for len(l.flying) > most || l.err != nil && len(l.flying) > 0 {
		b := l.flying[0]
		l.waitFor(b)
		l.flying = l.flying[1:]
		if b.err != nil {
			l.err = cmp.Or(l.err, b.err)
			continue
		}
		if len(b.values) > 0 { // a mark is not in the statistics
			l.account(b)
		}
	}
	return l.err
}

func (l *Load) account(b *loadBatch) {
	refused := make(map[string][]uint64)
	for _, r := range b.result.GetRefused() {
		if i := int(r.GetEntry()); i < len(b.positions) {
			refused[r.GetReason()] = append(refused[r.GetReason()], b.positions[i]...)
			l.stats.Refused[r.GetReason()] += b.values[i]
			b.positions[i], b.values[i] = nil, 0
		}
	}
	if l.options.OnRefused != nil {
		for reason, positions := range refused {
			l.options.OnRefused(reason, positions)
		}
	}
	l.stats.Batches++
	for _, n := range b.values {
		l.stats.Counted += n
		if n > 0 {
			l.stats.Sketches++
		}
	}
}
