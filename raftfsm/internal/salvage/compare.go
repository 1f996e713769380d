package salvage

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// Compare determines which batches the cluster lacks, and summarises their content in s. It returns
// an *OtherClusterError if the directory belongs to a different cluster.
func (s *Salvage) Compare(ctx context.Context, c Cluster) error {
	if err := s.fetchClusterDedupState(ctx, c); err != nil {
		return err
	}
	logged := make(map[storage.ProducerID]uint64) // number of missing batches in the log, per producer
	var maybeResent []batchID                     // batches that may have been resent under a different producer ID (window.SecondName)
	for name, at := range s.batchLocations {
		p := s.clusterDedupState.Producers[name.producer]
		if isSeqUsedByOtherRequest(p, name, at.contentHash) {
			maybeResent = append(maybeResent, name)
			continue
		}
		if isSeqProcessed(p, name.seq) {
			delete(s.batchLocations, name)
			continue
		}
		logged[name.producer]++
		if name.seq > p.Low+storage.WindowSize {
			maybeResent = append(maybeResent, name)
		}
	}
	if s.dedupTable != nil {
		s.dedupTable.Producers(func(id storage.ProducerID, own storage.ProducerState) {
			p, ok := s.clusterDedupState.Producers[id]
			if !ok && own.LastMs < s.producerExpiryCutoffMs() {
				// The cluster may have ingested this idle producer's batches, and then dropped it
				// from the deduplication table.
				return
			}
			n := countSeqsMissingInCluster(own, p)
			n -= min(n, logged[id])
			s.Merged += n
			for _, number := range seqsProducerMayHaveResent(own) {
				if _, ok := s.batchLocations[batchID{id, number}]; n > 0 && !ok && number > p.Low+storage.WindowSize {
					maybeResent = append(maybeResent, batchID{id, number})
				}
			}
		})
	}
	if err := s.excludeAlreadyResentBatches(ctx, c, maybeResent); err != nil {
		return err
	}
	streams := &salvagedStreams{}
	if c, ok := c.(StreamCluster); ok {
		all := maps.Clone(s.streamsInLog)
		if s.db != nil && s.logTruncated {
			for _, key := range s.db.MarkKeys() {
				all[key] = struct{}{}
			}
		}
		var err error
		if streams, err = fetchCheckpoints(ctx, c, all); err != nil {
			return err
		}
	}
	if err := s.summariseMissingBatches(ctx, streams); err != nil {
		return err
	}
	return s.countUnsalvageableStreams(ctx, streams)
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

// Error implements the error interface.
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
// derived producer ID (window.SecondName). It checks the given batches only.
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
		ids[i] = window.SecondName(name.producer, name.seq)
	}
	known, err := fetchProducerStates(ctx, c, ids)
	if err != nil {
		return err
	}
	for i, name := range list {
		if _, ok := known.Producers[ids[i]]; !ok {
			continue
		}
		if _, ok := s.batchLocations[name]; ok {
			delete(s.batchLocations, name)
		} else {
			s.Merged--
		}
	}
	return nil
}

// valueCountsBySeries accumulates value counts and spans, keyed by metric and node.
type valueCountsBySeries map[[2]string]*Values

func (sums valueCountsBySeries) add(deltas []storage.Delta) {
	for _, d := range deltas {
		sum := sums[[2]string{d.Metric, d.Node}]
		if sum == nil {
			// Clone the names, because they alias the log entry and would keep all of it in memory.
			sum = &Values{Metric: strings.Clone(d.Metric), Node: strings.Clone(d.Node), Span: window.Span{From: d.Start, To: d.Start}}
			sums[[2]string{sum.Metric, sum.Node}] = sum
		}
		sum.Values += d.Count
		sum.Span.From, sum.Span.To = min(sum.Span.From, d.Start), max(sum.Span.To, d.Start)
	}
}

// sortedList returns the value counts, sorted by metric and node. It widens their time spans to
// whole buckets of the width base.
func (sums valueCountsBySeries) sortedList(base window.Width) []Values {
	list := make([]Values, 0, len(sums))
	for _, sum := range sums {
		own := *sum
		own.Span = window.Span{From: base.Floor(sum.Span.From), To: base.Bucket(sum.Span.To).Span().To}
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

// summariseMissingBatches counts the values in the missing batches. It also lists the admin
// commands that the cluster may have lost. A command is omitted if the cluster has all batches of
// the log up to some later entry.
func (s *Salvage) summariseMissingBatches(ctx context.Context, streams *salvagedStreams) error {
	missing, unclear := make(valueCountsBySeries), make(valueCountsBySeries)
	err := s.forEachEntry(ctx, func(e *storage.Entry) error {
		switch e.Kind {
		case storage.KindDelete, storage.KindQuarantine, storage.KindRetention, storage.KindAcceptClock, storage.KindSetClock:
			s.Commands = append(s.Commands, *e)
		}
		for i := range e.Batches {
			b := &e.Batches[i]
			if !s.isBatchMissing(e, i) {
				continue
			}
			s.Missing++
			if _, ok := s.clusterDedupState.Producers[b.Producer]; !ok && b.SeenMs < s.producerExpiryCutoffMs() {
				s.Doubtful++
			}
			missing.add(b.Deltas)
		}
		known := len(e.Batches) > 0
		for i := range e.Marked {
			change, ok := streams.nextCheckpointChange(&e.Marked[i], e.ClockMs)
			if !ok {
				continue
			}
			switch next, verdict := change.compareWithCluster(); verdict {
			case stream.Counted:
				s.Missing++
				missing.add(e.Marked[i].Deltas)
				// compare the stream's later updates as if this update had already been resubmitted
				change.stream.clusterCheckpoint = next
			case stream.Conflict:
				unclear.add(e.Marked[i].Deltas)
			// The cluster's checkpoint already holds this very point, so the cluster has applied
			// the log entry. A checkpoint with a later point (stream.Late) would not prove that.
			case stream.Repeated:
				known = true
			}
		}
		if known && s.Missing == 0 {
			s.Commands = nil
		}
		return nil
	}, func(uint64, error) {}) // indexLoggedBatches has already reported unreadable entries
	s.Values, s.Unclear = missing.sortedList(s.baseWidth()), unclear.sortedList(s.baseWidth())
	return err
}

// isBatchMissing reports whether the cluster lacks batch i of an entry.
func (s *Salvage) isBatchMissing(e *storage.Entry, i int) bool {
	at, ok := s.batchLocations[batchID{e.Batches[i].Producer, e.Batches[i].Seq}]
	return ok && at.entryIndex == e.Index && at.indexInEntry == i
}
