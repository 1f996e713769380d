package raftfsm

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
func (s *Salvage) Compare(ctx context.Context, c SalvageCluster) error {
	if err := s.fetchProducers(ctx, c); err != nil {
		return err
	}
	logged := make(map[storage.ProducerID]uint64) // number of missing batches in the log, per producer
	var fallback []batchID                        // batches that may have been ingested under their fallback producer IDs
	for name, at := range s.batchLocations {
		p := s.appliedByCluster.Producers[name.producer]
		if isNumberReused(p, name, at.contentHash) {
			fallback = append(fallback, name)
			continue
		}
		if isBatchApplied(p, name.seq) {
			delete(s.batchLocations, name)
			continue
		}
		logged[name.producer]++
		if name.seq > p.Low+storage.WindowSize {
			fallback = append(fallback, name)
		}
	}
	if s.dedupTable != nil {
		s.dedupTable.Producers(func(id storage.ProducerID, own storage.ProducerState) {
			p, ok := s.appliedByCluster.Producers[id]
			if !ok && own.LastMs < s.producerCutoffMs() {
				return // the producer may have expired from the cluster although its batches were ingested
			}
			n := countAppliedBeyond(own, p)
			n -= min(n, logged[id])
			s.Merged += n
			for _, number := range possiblyResentSeqs(own) {
				if _, ok := s.batchLocations[batchID{id, number}]; n > 0 && !ok && number > p.Low+storage.WindowSize {
					fallback = append(fallback, batchID{id, number})
				}
			}
		})
	}
	if err := s.dropBatchesResentUnderFallbackID(ctx, c, fallback); err != nil {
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
	return s.countMergedStreams(ctx, streams)
}

// producerCutoffMs returns the log clock before which a producer may have expired from the
// cluster's deduplication table.
func (s *Salvage) producerCutoffMs() int64 {
	return s.appliedByCluster.ClockMs - storage.SeenHorizon.Milliseconds()
}

// fetchProducers loads the cluster's deduplication state for all producers in the directory, and
// checks the cluster ID.
func (s *Salvage) fetchProducers(ctx context.Context, c SalvageCluster) error {
	producers := maps.Clone(s.lastSeqByProducer)
	if s.dedupTable != nil {
		s.dedupTable.Producers(func(id storage.ProducerID, _ storage.ProducerState) { producers[id] = 0 })
	}
	var err error
	s.appliedByCluster, err = fetchAppliedBatches(ctx, c, slices.Collect(maps.Keys(producers)))
	if err != nil {
		return err
	}
	if s.ClusterID != s.appliedByCluster.ClusterID {
		return &OtherClusterError{Dir: s.ClusterID, Cluster: s.appliedByCluster.ClusterID}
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

// fetchAppliedBatches calls c.Settled for any number of producers, in chunks of SalvageProducers.
func fetchAppliedBatches(ctx context.Context, c SalvageCluster, ids []storage.ProducerID) (SettledBatches, error) {
	all := SettledBatches{Producers: make(map[storage.ProducerID]storage.ProducerState, len(ids))}
	for first := true; first || len(ids) > 0; first = false {
		n := min(len(ids), SalvageProducers)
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

func isBatchApplied(p storage.ProducerState, number uint64) bool {
	return number <= p.Low || slices.Contains(p.Ahead, number)
}

// isNumberReused reports whether the cluster has assigned a batch's sequence number to a different
// request. That happens to the producers shared by requests with idempotency keys, after the
// cluster has lost the original batch.
func isNumberReused(p storage.ProducerState, name batchID, hash uint64) bool {
	i := slices.Index(p.Ahead, name.seq)
	return name.producer.SharedByRequests() && i >= 0 && i < len(p.Hashes) && p.Hashes[i] != hash
}

// countAppliedBeyond returns the number of sequence numbers that are resolved in own but not in p.
func countAppliedBeyond(own, p storage.ProducerState) (n uint64) {
	if own.Low > p.Low {
		n = own.Low - p.Low
		for _, number := range p.Ahead {
			if number <= own.Low {
				n--
			}
		}
	}
	for _, number := range own.Ahead {
		if !isBatchApplied(p, number) {
			n++
		}
	}
	return n
}

// possiblyResentSeqs returns the resolved sequence numbers whose acknowledgement the producer may have
// missed: the last maxClientInFlight up to p.Low, and all above it.
func possiblyResentSeqs(p storage.ProducerState) []uint64 {
	numbers := slices.Clone(p.Ahead)
	for back := range min(p.Low, maxClientInFlight) {
		numbers = append(numbers, p.Low-back)
	}
	return numbers
}

// dropBatchesResentUnderFallbackID excludes the listed batches that the cluster has ingested under their
// fallback producer IDs. These batches are outside the sequence window, so such an ID is never a
// mere claim; see salvageResubmitter.submitOnce.
func (s *Salvage) dropBatchesResentUnderFallbackID(ctx context.Context, c SalvageCluster, list []batchID) error {
	if len(list) == 0 {
		return nil
	}
	ids := make([]storage.ProducerID, len(list))
	for i, name := range list {
		ids[i] = window.SecondName(name.producer, name.seq)
	}
	known, err := fetchAppliedBatches(ctx, c, ids)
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
type valueCountsBySeries map[[2]string]*SalvageValues

func (sums valueCountsBySeries) add(deltas []storage.Delta) {
	for _, d := range deltas {
		sum := sums[[2]string{d.Metric, d.Node}]
		if sum == nil {
			// clone the names, which would keep the whole entry in memory
			sum = &SalvageValues{Metric: strings.Clone(d.Metric), Node: strings.Clone(d.Node), Span: window.Span{From: d.Start, To: d.Start}}
			sums[[2]string{sum.Metric, sum.Node}] = sum
		}
		sum.Values += d.Count
		sum.Span.From, sum.Span.To = min(sum.Span.From, d.Start), max(sum.Span.To, d.Start)
	}
}

// sorted returns the sums ordered by metric and node, with spans widened to whole buckets.
func (sums valueCountsBySeries) sorted(base window.Width) []SalvageValues {
	list := make([]SalvageValues, 0, len(sums))
	for _, sum := range sums {
		own := *sum
		own.Span = window.Span{From: base.Floor(sum.Span.From), To: base.Bucket(sum.Span.To).Span().To}
		list = append(list, own)
	}
	slices.SortFunc(list, func(a, b SalvageValues) int {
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

// summariseMissingBatches totals the values of the missing batches and lists the commands that the cluster
// may have lost. The list starts after the last entry that the cluster is known to have before the
// first missing batch.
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
			if _, ok := s.appliedByCluster.Producers[b.Producer]; !ok && b.SeenMs < s.producerCutoffMs() {
				s.Doubtful++
			}
			missing.add(b.Deltas)
		}
		known := len(e.Batches) > 0
		for i := range e.Marked {
			change, ok := streams.nextChange(&e.Marked[i], e.ClockMs)
			if !ok {
				continue
			}
			switch next, verdict := change.compareWithCluster(); verdict {
			case stream.Counted:
				s.Missing++
				missing.add(e.Marked[i].Deltas)
				change.stream.clusterCheckpoint = next // continue as if the values had been resubmitted
			case stream.Conflict:
				unclear.add(e.Marked[i].Deltas)
			case stream.Repeated: // Late proves nothing here, because a later point may have carried the values
				known = true
			}
		}
		if known && s.Missing == 0 {
			s.Commands = nil
		}
		return nil
	}, func(uint64, error) {}) // indexLoggedBatches has already reported unreadable entries
	s.Values, s.Unclear = missing.sorted(s.baseWidth()), unclear.sorted(s.baseWidth())
	return err
}

// isBatchMissing reports whether the cluster lacks batch i of an entry.
func (s *Salvage) isBatchMissing(e *storage.Entry, i int) bool {
	at, ok := s.batchLocations[batchID{e.Batches[i].Producer, e.Batches[i].Seq}]
	return ok && at.entryIndex == e.Index && at.indexInEntry == i
}
