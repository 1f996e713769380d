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

// Compare asks the cluster which of the batches it has counted, and finds out what is in
// the others. It refuses a cluster that is not the directory's.
func (s *Salvage) Compare(ctx context.Context, c SalvageCluster) error {
	if err := s.ask(ctx, c); err != nil {
		return err
	}
	logged := make(map[storage.ProducerID]uint64) // batches of the log that are missing
	var second []batchName                        // that may be counted under their second names
	for name, at := range s.logged {
		p := s.known.Producers[name.producer]
		if taken(p, name, at.hash) {
			second = append(second, name)
			continue
		}
		if settled(p, name.number) {
			delete(s.logged, name)
			continue
		}
		logged[name.producer]++
		if name.number > p.Low+storage.WindowSize {
			second = append(second, name)
		}
	}
	if s.books != nil {
		s.books.Producers(func(id storage.ProducerID, own storage.ProducerState) {
			p, ok := s.known.Producers[id]
			if !ok && own.LastMs < s.horizonMs() {
				return // the cluster may have forgotten the producer, and not its batches
			}
			n := settledBeyond(own, p)
			n -= min(n, logged[id])
			s.Merged += n
			for _, number := range possiblyResent(own) {
				if _, ok := s.logged[batchName{id, number}]; n > 0 && !ok && number > p.Low+storage.WindowSize {
					second = append(second, batchName{id, number})
				}
			}
		})
	}
	if err := s.dropSecond(ctx, c, second); err != nil {
		return err
	}
	streams := &salvagedStreams{}
	if c, ok := c.(StreamCluster); ok {
		all := maps.Clone(s.streams)
		if s.db != nil && s.cut {
			for _, key := range s.db.MarkKeys() {
				all[key] = struct{}{}
			}
		}
		var err error
		if streams, err = askStreams(ctx, c, all); err != nil {
			return err
		}
	}
	if err := s.sum(ctx, streams); err != nil {
		return err
	}
	return s.compareMerged(ctx, streams)
}

// horizonMs is up to when the cluster cannot tell a batch of an unknown producer from one
// that it has counted and forgotten.
func (s *Salvage) horizonMs() int64 { return s.known.ClockMs - storage.SeenHorizon.Milliseconds() }

// ask finds out what the cluster knows of all producers.
func (s *Salvage) ask(ctx context.Context, c SalvageCluster) error {
	producers := maps.Clone(s.last)
	if s.books != nil {
		s.books.Producers(func(id storage.ProducerID, _ storage.ProducerState) { producers[id] = 0 })
	}
	var err error
	s.known, err = settledOf(ctx, c, slices.Collect(maps.Keys(producers)))
	if err != nil {
		return err
	}
	if s.ClusterID != s.known.ClusterID {
		return &OtherClusterError{Dir: s.ClusterID, Cluster: s.known.ClusterID}
	}
	return nil
}

// OtherClusterError says that a directory belongs to another cluster.
type OtherClusterError struct {
	Dir     string // the cluster of the directory, empty where that cannot be read
	Cluster string // the one that answered
}

// Error names both.
func (e *OtherClusterError) Error() string {
	if e.Dir == "" {
		return "raftfsm: the directory does not say of which cluster it is"
	}
	return fmt.Sprintf("raftfsm: the directory is of cluster %s, and the one that answers is cluster %s", e.Dir, e.Cluster)
}

// settledOf asks about any number of producers.
func settledOf(ctx context.Context, c SalvageCluster, ids []storage.ProducerID) (SettledBatches, error) {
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

func settled(p storage.ProducerState, number uint64) bool {
	return number <= p.Low || slices.Contains(p.Ahead, number)
}

// taken says whether a number of a producer that requests share stands for another
// request than that with the hash. The cluster has taken it again, after it had forgotten
// this one.
func taken(p storage.ProducerState, name batchName, hash uint64) bool {
	i := slices.Index(p.Ahead, name.number)
	return name.producer.SharedByRequests() && i >= 0 && i < len(p.Hashes) && p.Hashes[i] != hash
}

// settledBeyond counts the numbers that are settled in own and not in p.
func settledBeyond(own, p storage.ProducerState) (n uint64) {
	if own.Low > p.Low {
		n = own.Low - p.Low
		for _, number := range p.Ahead {
			if number <= own.Low {
				n--
			}
		}
	}
	for _, number := range own.Ahead {
		if !settled(p, number) {
			n++
		}
	}
	return n
}

// possiblyResent returns the settled numbers whose acknowledgement the producer may have
// missed: the last clientsAhead up to p.Low, and all above it.
func possiblyResent(p storage.ProducerState) []uint64 {
	numbers := slices.Clone(p.Ahead)
	for back := range min(p.Low, clientsAhead) {
		numbers = append(numbers, p.Low-back)
	}
	return numbers
}

// dropSecond leaves out those batches that are counted under their second names. They
// are beyond the window of their producers, so that such a name is never a claim, see
// handIn.claim.
func (s *Salvage) dropSecond(ctx context.Context, c SalvageCluster, list []batchName) error {
	if len(list) == 0 {
		return nil
	}
	ids := make([]storage.ProducerID, len(list))
	for i, name := range list {
		ids[i] = window.SecondName(name.producer, name.number)
	}
	known, err := settledOf(ctx, c, ids)
	if err != nil {
		return err
	}
	for i, name := range list {
		if _, ok := known.Producers[ids[i]]; !ok {
			continue
		}
		if _, ok := s.logged[name]; ok {
			delete(s.logged, name)
		} else {
			s.Merged--
		}
	}
	return nil
}

// valueSums are values by metric and node.
type valueSums map[[2]string]*SalvageValues

func (sums valueSums) add(deltas []storage.Delta) {
	for _, d := range deltas {
		sum := sums[[2]string{d.Metric, d.Node}]
		if sum == nil {
			sum = &SalvageValues{Metric: strings.Clone(d.Metric), Node: strings.Clone(d.Node), Span: window.Span{From: d.Start, To: d.Start}} // not with all of the entry
			sums[[2]string{sum.Metric, sum.Node}] = sum
		}
		sum.Values += d.Count
		sum.Span.From, sum.Span.To = min(sum.Span.From, d.Start), max(sum.Span.To, d.Start)
	}
}

// sorted returns them with the whole buckets that they are in.
func (sums valueSums) sorted(base window.Width) []SalvageValues {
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

// base is the width of the finest buckets.
func (s *Salvage) base() window.Width {
	if len(s.cluster.Tiers) > 0 {
		return s.cluster.Tiers.Base()
	}
	return window.TenSeconds
}

// sum finds out what is in the batches that are missing, and which commands the cluster
// may not know: those behind the last entry before the first missing batch of which it
// has counted something.
func (s *Salvage) sum(ctx context.Context, streams *salvagedStreams) error {
	missing, unclear := make(valueSums), make(valueSums)
	err := s.entries(ctx, func(e *storage.Entry) error {
		switch e.Kind {
		case storage.KindDelete, storage.KindQuarantine, storage.KindRetention, storage.KindAcceptClock, storage.KindSetClock:
			s.Commands = append(s.Commands, *e)
		}
		for i := range e.Batches {
			b := &e.Batches[i]
			if !s.isMissing(e, i) {
				continue
			}
			s.Missing++
			if _, ok := s.known.Producers[b.Producer]; !ok && b.SeenMs < s.horizonMs() {
				s.Doubtful++
			}
			missing.add(b.Deltas)
		}
		known := len(e.Batches) > 0
		for i := range e.Marked {
			change, ok := streams.next(&e.Marked[i], e.ClockMs)
			if !ok {
				continue
			}
			switch next, what := change.verdict(); what {
			case stream.Counted:
				s.Missing++
				missing.add(e.Marked[i].Deltas)
				change.stream.now = next // as if it had been handed in
			case stream.Conflict:
				unclear.add(e.Marked[i].Deltas)
			case stream.Repeated: // unlike Late, by which a later point may have brought the values
				known = true
			}
		}
		if known && s.Missing == 0 {
			s.Commands = nil
		}
		return nil
	}, func(uint64, error) {}) // read has told
	s.Values, s.Unclear = missing.sorted(s.base()), unclear.sorted(s.base())
	return err
}

// isMissing says whether batch i of an entry is one that the cluster has not counted.
func (s *Salvage) isMissing(e *storage.Entry, i int) bool {
	at, ok := s.logged[batchName{e.Batches[i].Producer, e.Batches[i].Seq}]
	return ok && at.entry == e.Index && at.nth == i
}
