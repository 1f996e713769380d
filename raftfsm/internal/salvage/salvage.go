// Package salvage resubmits the writes that only a stopped member's log still has.
package salvage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// If a quorum restarts from old copies of its directories, the cluster loses acknowledged writes. A
// member that was stopped meanwhile may still have them. Its log holds each batch with its producer
// ID and sequence number, so a salvage can resubmit it like any retry: the cluster ingests the lost
// batches and deduplicates the others. The steps:
//
//  1. Open indexes the batches in the log that the member applied.
//  2. Compare finds the batches that the cluster lacks.
//  3. HandIn resubmits them (resubmit.go, streams.go) and saves rejected values in a file.
//  4. Prove compares all stored values and settings with the cluster's (proof.go, commands.go).
//
// Batches that were truncated from the log are merged into the state file, and cannot be
// resubmitted. Only the last step finds every such loss.

// Cluster is the running cluster to which a salvage resubmits lost batches.
type Cluster interface {
	// Settled returns the cluster's deduplication state for up to MaxProducers producers: the
	// sequence numbers that it has ingested or permanently rejected.
	Settled(ctx context.Context, producers []storage.ProducerID) (SettledBatches, error)

	// HandIn resubmits a batch under its producer ID and sequence number. It returns a one-word
	// reason for each rejected delta, keyed by index. The error is a *BatchRefusedError if the
	// cluster rejects the batch permanently; any other error ends the salvage.
	HandIn(ctx context.Context, b *storage.Batch) (refused map[int]string, err error)
}

// MaxProducers is the maximum number of producers in one call to Cluster.Settled.
const MaxProducers = 4096

// SettledBatches is the part of a cluster's deduplication table for some producers.
type SettledBatches struct {
	ClusterID string
	ClockMs   int64                                        // the cluster's log clock, or its expiry clock if that is held
	Producers map[storage.ProducerID]storage.ProducerState // omits producers that the cluster has no record of
}

// Salvage reads the data directory of a stopped member, to recover writes that the cluster has
// lost. It never changes the directory. It holds a lock that keeps the member from starting until
// Close is called.
type Salvage struct {
	ID, ClusterID string

	// Unreadable describes up to storage.MaxDamaged unreadable parts of the directory.
	// UnreadableMore is the number of further unreadable parts.
	Unreadable     []string
	UnreadableMore int

	// Salvage.Compare sets the remaining exported fields.

	// Missing is the number of batches in the log that the cluster lacks, and Values summarises
	// their content. Each update of an OpenTelemetry or Prometheus stream counts as one batch.
	Missing int
	Values  []Values
	// Merged is the number of batches that the cluster lacks but that cannot be resubmitted,
	// because they were truncated from the log and exist only merged into the member's state file.
	// It counts only those that both sides still have records for; Prove finds the others.
	Merged uint64

	dir, raftDir        string
	cluster             storage.Cluster  // cluster settings from the state file or the log, if readable
	coarseValueSpans    []storage.Coarse // time spans with coarse values, from the state file and the log
	db                  *storage.DB      // nil if the state file is unreadable
	dedupTable          *storage.Books
	logHasGaps          bool // log entries after the state file's applied index are missing or unreadable
	logTruncated        bool // the log no longer begins at index 1
	logChangesRetention bool
	batchLocations      map[batchID]batchLocation
	lastSeqByProducer   map[storage.ProducerID]uint64 // highest sequence number of each producer in the log
	streamsInLog        map[storage.MarkKey]seriesKey // metric streams that have values in the log

	// Compare sets the fields below.
	clusterDedupState SettledBatches
	// the cluster may or may not have writes up to this time of the log clock, and writes of these series
	noReceiptUntilMs     int64
	seriesWithoutReceipt map[seriesKey]bool
	// values in the log that may be absent from the cluster's rows: it can still get them, or has
	// counted them with a later point of their stream
	accountedFor valueCountsBySeries
}

// Values summarises the values of one metric and node that the cluster lacks.
type Values struct {
	Metric, Node string
	Span         window.Span
	Values       uint64
}

// batchID identifies a batch by producer and sequence number.
type batchID struct {
	producer storage.ProducerID
	seq      uint64
}

// batchLocation is the position of a batch in the log.
type batchLocation struct {
	entryIndex   uint64
	indexInEntry int
	contentHash  uint64
	seenMs       int64
	isMissing    bool // set by Compare
}

// Open reads the directory of a stopped member; see raftfsm.OpenSalvage.
func Open(ctx context.Context, dir string, progress func(entries uint64)) (*Salvage, error) {
	s := &Salvage{
		dir: dir, raftDir: datadir.GroupDir(dir), batchLocations: make(map[batchID]batchLocation),
		lastSeqByProducer: make(map[storage.ProducerID]uint64), streamsInLog: make(map[storage.MarkKey]seriesKey),
	}
	if _, err := os.ReadDir(s.raftDir); err != nil {
		return nil, fmt.Errorf("raftfsm: %s is not the data directory of a member: %w", dir, err)
	}
	if ident, err := datadir.ReadIdentity(dir); err != nil {
		s.recordUnreadable(err)
	} else {
		s.ID, s.ClusterID = ident.ID, ident.ClusterID
	}
	db, err := storage.OpenReadOnly(datadir.StatePath(dir))
	// These errors do not mean that the file is corrupt, so do not continue without it.
	if errors.Is(err, storage.ErrLocked) || errors.Is(err, storage.ErrNoRoom) {
		return nil, fmt.Errorf("raftfsm: %w", err)
	}
	if err != nil {
		s.recordUnreadable(err)
	} else {
		s.db, s.dedupTable = db, db.Books()
		s.cluster, _ = db.Cluster()
		s.coarseValueSpans = db.Coarse()
		s.ClusterID = cmp.Or(s.cluster.ID, s.ClusterID)
	}
	if err := s.indexLoggedBatches(ctx, progress); err != nil {
		return nil, errors.Join(fmt.Errorf("raftfsm: read log: %w", err), s.Close())
	}
	return s, nil
}

// Close releases the lock on the directory.
func (s *Salvage) Close() error {
	if s.db == nil {
		return nil
	}
	return s.db.Close()
}

func (s *Salvage) recordUnreadable(err error) {
	if len(s.Unreadable) >= storage.MaxDamaged {
		s.UnreadableMore++
		return
	}
	s.Unreadable = append(s.Unreadable, err.Error())
}

// Width returns the bucket width of a metric's coarse values in the bucket that begins at the given
// time. It returns 0 if the values in that bucket are not coarse.
func (s *Salvage) Width(metric string, start int64) (w window.Width) {
	name := window.Metric(metric).Name()
	for _, c := range s.coarseValueSpans {
		if c.AppliesTo(name) && c.Span.Contains(start) && c.Width.Floor(start) == start {
			w = max(w, c.Width)
		}
	}
	return w
}

// indexLoggedBatches records where each ingested batch is in the stopped member's log. A batch that
// the member had not applied yet is included if it would have been accepted.
func (s *Salvage) indexLoggedBatches(ctx context.Context, progress func(uint64)) error {
	state := uint64(0)
	if s.dedupTable != nil {
		state = s.dedupTable.Index()
	}
	entries := uint64(0)
	return s.forEachEntry(ctx, func(e *storage.Entry) error {
		entries++
		if progress != nil {
			progress(entries)
		}
		if e.Kind == storage.KindInit && s.cluster.ID == "" {
			s.cluster, s.ClusterID = *e.Cluster, e.Cluster.ID
		}
		if e.Kind == storage.KindRetention || e.Kind == storage.KindRetentionRule {
			s.logChangesRetention = true
		}
		s.coarseValueSpans = append(s.coarseValueSpans, e.Coarse...)
		for i := range e.Marked {
			if m := &e.Marked[i]; len(m.Marks) == 1 && countStreamValues(m) > 0 {
				s.streamsInLog[m.Marks[0].Key] = seriesKey{m.Deltas[0].Metric, m.Deltas[0].Node}.clone()
			}
		}
		var statuses []storage.Status
		if s.dedupTable != nil && e.Index > state {
			statuses = s.dedupTable.Follow(e)
		}
		for i := range e.Batches {
			b := &e.Batches[i]
			if b.Producer.SharedByRequests() && len(b.Deltas) == 0 {
				// Skip an empty batch that only expired old idempotency keys. The cluster expires
				// its keys itself.
				continue
			}
			s.lastSeqByProducer[b.Producer] = max(s.lastSeqByProducer[b.Producer], b.Seq)
			name := batchID{b.Producer, b.Seq}
			if _, ok := s.batchLocations[name]; ok {
				continue // a retry of a batch that is already indexed
			}
			if s.wasIngested(b, statuses, i) {
				s.batchLocations[name] = batchLocation{entryIndex: e.Index, indexInEntry: i, contentHash: b.Hash, seenMs: b.SeenMs}
			}
		}
		return nil
	}, func(index uint64, err error) {
		if index <= state && errors.Is(err, raft.ErrLogNotFound) {
			return // a snapshot install left a gap in the log
		}
		s.logHasGaps = s.logHasGaps || index > state
		s.recordUnreadable(fmt.Errorf("log entry %d: %w", index, err))
	})
}

// wasIngested reports whether the first occurrence of a batch in the log was ingested rather than
// rejected.
func (s *Salvage) wasIngested(b *storage.Batch, statuses []storage.Status, i int) bool {
	switch {
	// without the state file, assume that the batch was ingested: few batches are rejected
	case s.dedupTable == nil:
		return true
	case statuses == nil:
		return s.dedupTable.Has(b)
	}
	// If the log has gaps, the rebuilt deduplication table lacks some sequence numbers. It may then
	// wrongly reject a later batch as too far ahead (SeqWindow). Count such a batch as ingested.
	return statuses[i] == storage.Applied || s.logHasGaps && statuses[i] == storage.SeqWindow
}

// forEachEntry reads the log in order. It calls fn for each command, and onUnreadable for each
// entry that cannot be read. If raft.db is unreadable, it still reads the entries in the journal
// files.
func (s *Salvage) forEachEntry(ctx context.Context, fn func(*storage.Entry) error, onUnreadable func(index uint64, err error)) error {
	var ended error // error from ctx or fn that ended the iteration
	last := uint64(0)
	one := func(l *raft.Log) error {
		last = l.Index
		if l.Type != raft.LogCommand {
			return nil
		}
		e, err := codec.Decode(l.Data)
		if err != nil {
			onUnreadable(l.Index, err)
			return nil
		}
		e.Index, e.Term = l.Index, l.Term
		if ended = ctx.Err(); ended == nil {
			ended = fn(&e)
		}
		return ended
	}
	err := raftlog.View(s.raftDir, func(log raftlog.Reader, damage error) error {
		first, end, err := raftlog.Bounds(log)
		if err != nil {
			return err
		}
		s.logTruncated = first > 1
		if s.dedupTable != nil && first > s.dedupTable.Index()+1 {
			onUnreadable(s.dedupTable.Index()+1, fmt.Errorf("the entry is missing: the log begins at index %d", first))
		}
		for index := first; index <= end && end > 0; index++ {
			var l raft.Log
			if err := log.GetLog(index, &l); err != nil {
				onUnreadable(index, err)
			} else if err := one(&l); err != nil {
				return err
			}
		}
		if damage != nil {
			onUnreadable(end+1, damage)
		}
		return nil
	})
	if ended != nil || err == nil || errors.Is(err, storage.ErrLocked) {
		return cmp.Or(ended, err)
	}
	onUnreadable(last+1, fmt.Errorf("%s: %w", raftlog.FileName, err))
	held, _, err := raftlog.ReadJournals(s.raftDir)
	for _, l := range held {
		if l.Index > last {
			if err := one(l); err != nil {
				return err
			}
		}
	}
	if err != nil {
		onUnreadable(last+1, err)
	}
	return nil
}

// Compare determines which batches the cluster lacks, and summarises their content in s. It returns
// an *OtherClusterError if the directory belongs to a different cluster.
func (s *Salvage) Compare(ctx context.Context, c Cluster) error {
	if err := s.fetchClusterDedupState(ctx, c); err != nil {
		return err
	}

	s.noReceiptUntilMs = math.MinInt64
	s.seriesWithoutReceipt = make(map[seriesKey]bool)
	if s.db != nil && s.logTruncated {
		// The stopped member has itself forgotten the producers and streams of that time.
		s.noReceiptUntilMs = max(s.db.ClockMs()-storage.SeenHorizon.Milliseconds(), s.db.MarksKnownFrom())
	}

	logged, maybeResent := s.findMissingLoggedBatches()
	maybeResent = append(maybeResent, s.countMergedBatches(logged)...)
	if err := s.excludeAlreadyResentBatches(ctx, c, maybeResent); err != nil {
		return err
	}

	streams := &salvagedStreams{}
	if c, ok := c.(StreamCluster); ok {
		all := maps.Clone(s.streamsInLog)
		if s.db != nil && s.logTruncated {
			for _, key := range s.db.MarkKeys() {
				all[key] = seriesKey{}
			}
		}
		var err error
		if streams, err = fetchCheckpoints(ctx, c, all); err != nil {
			return err
		}
	}
	return s.summariseMissingBatches(ctx, streams)
}

// findMissingLoggedBatches marks the batches in the log that must be resubmitted. It returns, for each
// producer, the number of its logged batches that the cluster does not list. It also returns the
// batches that may have been resent under a different producer ID (producerid.Derive).
func (s *Salvage) findMissingLoggedBatches() (logged map[storage.ProducerID]uint64, maybeResent []batchID) {
	logged = make(map[storage.ProducerID]uint64)
	for name, at := range s.batchLocations {
		p := s.clusterDedupState.Producers[name.producer]
		isReused := isSeqUsedByOtherRequest(p, name, at.contentHash)
		at.isMissing = isReused || !isSeqProcessed(p, name.seq)
		if at.isMissing {
			logged[name.producer]++
		}

		// A producer without its first batch may have expired and returned.
		mayBeForgotten := at.seenMs < s.producerExpiryCutoffMs() && (p.Low == 0 || name.producer.SharedByRequests())
		switch {
		case at.isMissing && mayBeForgotten:
			// The cluster cannot deduplicate this batch, so only its rows can tell.
			at.isMissing = false
			s.noReceiptUntilMs = max(s.noReceiptUntilMs, s.producerExpiryCutoffMs())
		case at.isMissing && (isReused || name.seq > p.Low+storage.WindowSize):
			maybeResent = append(maybeResent, name)
		}
		s.batchLocations[name] = at
	}
	return logged, maybeResent
}

// countMergedBatches sets Salvage.Merged. Its argument and result are as in findMissingLoggedBatches.
func (s *Salvage) countMergedBatches(logged map[storage.ProducerID]uint64) (maybeResent []batchID) {
	s.Merged = 0
	if s.dedupTable == nil {
		return nil
	}

	s.dedupTable.Producers(func(id storage.ProducerID, own storage.ProducerState) {
		p := s.clusterDedupState.Producers[id]
		mayBeForgotten := own.LastMs < s.producerExpiryCutoffMs() && (p.Low == 0 || id.SharedByRequests())
		switch {
		case mayBeForgotten:
			s.noReceiptUntilMs = max(s.noReceiptUntilMs, own.LastMs)
		case id.SharedByRequests():
			lost := s.findMergedRequests(id, own, p)
			s.Merged += uint64(len(lost))
			maybeResent = append(maybeResent, lost...)
		default:
			n := countSeqsMissingInCluster(own, p)
			n -= min(n, logged[id])
			s.Merged += n
			for _, number := range seqsProducerMayHaveResent(own) {
				if _, ok := s.batchLocations[batchID{id, number}]; n > 0 && !ok && number > p.Low+storage.WindowSize {
					maybeResent = append(maybeResent, batchID{id, number})
				}
			}
		}
	})
	return maybeResent
}

// findMergedRequests returns the requests of a shared producer that neither the log nor the cluster
// has. Only its hash identifies a request, and both sides drop the hashes up to their Low.
func (s *Salvage) findMergedRequests(id storage.ProducerID, own, p storage.ProducerState) (lost []batchID) {
	if own.Low > 0 {
		s.noReceiptUntilMs = max(s.noReceiptUntilMs, own.LastMs-storage.RequestMemory.Milliseconds())
	}
	for i, number := range own.Ahead {
		name := batchID{id, number}
		_, isLogged := s.batchLocations[name]
		switch {
		case number <= p.Low:
			s.noReceiptUntilMs = max(s.noReceiptUntilMs, own.LastMs)
		case !isLogged && (!isSeqProcessed(p, number) || isSeqUsedByOtherRequest(p, name, own.Hashes[i])):
			lost = append(lost, name)
		}
	}
	return lost
}

// producerExpiryCutoffMs returns the log clock time before which producers expire. A producer that
// has been idle since then may be gone from the cluster's deduplication table.
func (s *Salvage) producerExpiryCutoffMs() int64 {
	return s.clusterDedupState.ClockMs - storage.SeenHorizon.Milliseconds()
}

// fetchClusterDedupState loads the cluster's deduplication state for all producers in the
// directory, and checks the cluster ID.
func (s *Salvage) fetchClusterDedupState(ctx context.Context, c Cluster) error {
	producers := maps.Clone(s.lastSeqByProducer)
	if s.dedupTable != nil {
		s.dedupTable.Producers(func(id storage.ProducerID, _ storage.ProducerState) { producers[id] = 0 })
	}
	var err error
	s.clusterDedupState, err = fetchProducerStates(ctx, c, slices.Collect(maps.Keys(producers)))
	if err != nil {
		return err
	}
	if s.ClusterID != s.clusterDedupState.ClusterID {
		return &OtherClusterError{Dir: s.ClusterID, Cluster: s.clusterDedupState.ClusterID}
	}
	return nil
}

// OtherClusterError reports that a directory belongs to a different cluster.
type OtherClusterError struct {
	Dir     string // cluster ID of the directory; empty if unreadable
	Cluster string // ID of the running cluster
}

func (e *OtherClusterError) Error() string {
	if e.Dir == "" {
		return "raftfsm: the cluster ID of the directory cannot be read"
	}
	return fmt.Sprintf("raftfsm: the directory belongs to cluster %s, but the server belongs to cluster %s", e.Dir, e.Cluster)
}

// fetchProducerStates returns the cluster's deduplication state for any number of producers. It
// calls c.Settled with up to MaxProducers producers at a time.
func fetchProducerStates(ctx context.Context, c Cluster, ids []storage.ProducerID) (SettledBatches, error) {
	all := SettledBatches{Producers: make(map[storage.ProducerID]storage.ProducerState, len(ids))}
	for first := true; first || len(ids) > 0; first = false {
		n := min(len(ids), MaxProducers)
		some, err := c.Settled(ctx, ids[:n])
		if err != nil {
			return all, err
		}
		all.ClusterID, all.ClockMs = some.ClusterID, some.ClockMs
		maps.Copy(all.Producers, some.Producers)
		ids = ids[n:]
	}
	return all, nil
}

func isSeqProcessed(p storage.ProducerState, number uint64) bool {
	return number <= p.Low || slices.Contains(p.Ahead, number)
}

// isSeqUsedByOtherRequest reports whether the cluster has reused a lost batch's sequence number for
// a different request. That is possible only for requests with idempotency keys. The cluster
// assigns their sequence numbers itself, and considers the number of a lost batch free.
func isSeqUsedByOtherRequest(p storage.ProducerState, name batchID, hash uint64) bool {
	i := slices.Index(p.Ahead, name.seq)
	return name.producer.SharedByRequests() && i >= 0 && i < len(p.Hashes) && p.Hashes[i] != hash
}

// countSeqsMissingInCluster counts a producer's sequence numbers that the stopped member has
// processed but the cluster has not. The first argument is the member's record of the producer, and
// the second is the cluster's.
func countSeqsMissingInCluster(own, p storage.ProducerState) (n uint64) {
	if own.Low > p.Low {
		n = own.Low - p.Low
		for _, number := range p.Ahead {
			if number <= own.Low {
				n--
			}
		}
	}
	for _, number := range own.Ahead {
		if !isSeqProcessed(p, number) {
			n++
		}
	}
	return n
}

// seqsProducerMayHaveResent returns the sequence numbers whose acknowledgement the producer may
// have missed. The producer may have sent these batches again. They are the batches processed out
// of order (p.Ahead), and the last maxClientInFlight batches processed in order.
func seqsProducerMayHaveResent(p storage.ProducerState) []uint64 {
	numbers := slices.Clone(p.Ahead)
	for back := range min(p.Low, maxClientInFlight) {
		numbers = append(numbers, p.Low-back)
	}
	return numbers
}

// excludeAlreadyResentBatches stops counting a batch as missing if the cluster has it under its
// derived producer ID (producerid.Derive). It checks the given batches only.
//
// For these batches, a known derived ID proves that the values were ingested. A salvage also
// reserves derived IDs with empty batches, but only if the cluster would accept the original
// sequence number. That is not the case here.
func (s *Salvage) excludeAlreadyResentBatches(ctx context.Context, c Cluster, list []batchID) error {
	if len(list) == 0 {
		return nil
	}
	ids := make([]storage.ProducerID, len(list))
	for i, name := range list {
		ids[i] = producerid.Derive(name.producer, name.seq)
	}
	known, err := fetchProducerStates(ctx, c, ids)
	if err != nil {
		return err
	}
	for i, name := range list {
		if _, ok := known.Producers[ids[i]]; !ok {
			continue
		}
		if at, ok := s.batchLocations[name]; ok {
			at.isMissing = false
			s.batchLocations[name] = at
		} else {
			s.Merged--
		}
	}
	return nil
}

type seriesKey struct{ metric, node string }

// clone copies the names, which may alias a log entry and would keep all of it in memory.
func (k seriesKey) clone() seriesKey {
	return seriesKey{strings.Clone(k.metric), strings.Clone(k.node)}
}

// valueCountsBySeries accumulates value counts and spans.
type valueCountsBySeries map[seriesKey]*Values

func (sums valueCountsBySeries) add(deltas []storage.Delta) {
	for _, d := range deltas {
		sums.addSpan(seriesKey{d.Metric, d.Node}, window.Span{From: d.Start, To: d.Start + 1}, d.Count)
	}
}

func (sums valueCountsBySeries) addSpan(key seriesKey, span window.Span, values uint64) {
	sum := sums[key]
	if sum == nil {
		key = key.clone()
		sum = &Values{Metric: key.metric, Node: key.node, Span: span}
		sums[key] = sum
	}
	sum.Values += values
	sum.Span = spanset.Enclosing(sum.Span, span)
}

// sortedList returns the value counts, sorted by metric and node. It widens their time spans to
// whole buckets of the width base.
func (sums valueCountsBySeries) sortedList(base window.Width) []Values {
	list := make([]Values, 0, len(sums))
	for _, sum := range sums {
		own := *sum
		own.Span = sum.Span.Outward(base)
		list = append(list, own)
	}
	slices.SortFunc(list, func(a, b Values) int {
		return cmp.Or(cmp.Compare(a.Metric, b.Metric), cmp.Compare(a.Node, b.Node))
	})
	return list
}

// baseWidth returns the bucket width of the finest tier.
func (s *Salvage) baseWidth() window.Width {
	if len(s.cluster.Tiers) > 0 {
		return s.cluster.Tiers.Base()
	}
	return window.TenSeconds
}

// summariseMissingBatches counts the values in the missing batches and stream updates, and finds the
// streams without a receipt.
func (s *Salvage) summariseMissingBatches(ctx context.Context, streams *salvagedStreams) error {
	missing, counted := make(valueCountsBySeries), make(valueCountsBySeries)
	s.Missing = 0
	err := s.forEachEntry(ctx, func(e *storage.Entry) error {
		for i := range e.Batches {
			if s.isBatchMissing(e, i) {
				s.Missing++
				missing.add(e.Batches[i].Deltas)
			}
		}
		for i := range e.Marked {
			m := &e.Marked[i]
			change, ok := streams.nextCheckpointChange(m, e.ClockMs)
			if !ok {
				continue
			}
			switch next, verdict := change.compareWithCluster(); verdict {
			case stream.Counted:
				s.Missing++
				missing.add(m.Deltas)
				// compare the stream's later updates as if this update had already been resubmitted
				change.stream.clusterCheckpoint = next
			case stream.Conflict:
				for _, d := range m.Deltas {
					s.seriesWithoutReceipt[seriesKey{d.Metric, d.Node}.clone()] = true
				}
			default:
				if !stream.IsDelta(change.newCheckpoint) {
					counted.add(m.Deltas)
				}
			}
		}
		return nil
	}, func(uint64, error) {}) // indexLoggedBatches has already reported unreadable entries
	if err == nil {
		err = s.findStreamsWithoutReceipt(ctx, streams)
	}

	s.Values = missing.sortedList(s.baseWidth())
	s.accountedFor = missing
	for key, v := range counted {
		if !s.seriesWithoutReceipt[key] {
			s.accountedFor.addSpan(key, v.Span, v.Values)
		}
	}
	return err
}

// isBatchMissing reports whether the cluster lacks batch i of an entry.
func (s *Salvage) isBatchMissing(e *storage.Entry, i int) bool {
	at, ok := s.batchLocations[batchID{e.Batches[i].Producer, e.Batches[i].Seq}]
	return ok && at.isMissing && at.entryIndex == e.Index && at.indexInEntry == i
}
