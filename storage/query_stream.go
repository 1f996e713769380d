package storage

import (
	"context"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxStreamedEstimates bounds a streamed answer as maxEstimates does one that is held:
	// 10,000 nodes with 838 numbers each. It bounds the time and not the memory.
	maxStreamedEstimates = 1 << 23

	// An answer keeps the pages and the deltas of its moment. Its reader may let it
	// wait for initialWaitBudget in all, and for waitPerEstimate more with each number that he
	// has taken, which is some 2 MB/s on the wire.
	initialWaitBudget = 30 * time.Second
	waitPerEstimate   = 50 * time.Microsecond
)

// QueryStream answers a checked query as Query does, and with the same errors, but
// hands the answer over in parts, as they are ready: each has the results that
// follow those of the part before, and everything else that Query's answer has. The
// first part comes before there are results, and has none. All of it shows one
// state.
//
// Memory is bounded by a part. An answer by node may be longer than one that Query
// holds. A reader who lets it wait gets ErrSlowReader once take returns; he holds up
// neither Close nor writers, and the state that is read is let go of before.
func (db *DB) QueryStream(ctx context.Context, q window.Query, take func(window.Answer) error) error {
	if !q.ByNode { // one or a few results for each point, which Query bounds
		return db.queryUnstreamed(ctx, q, take)
	}
	return streamParts(ctx, db, take, func(ctx context.Context, to *partSender[window.Answer]) error {
		_, err := db.runSearch(ctx, &search{query: q, streamer: &answerStreamer{partSender: to}})
		return err
	})
}

// streamParts runs give, which hands over parts, while take takes them.
func streamParts[T any](ctx context.Context, db *DB, take func(T) error, give func(context.Context, *partSender[T]) error) error {
	ctx, cancel := context.WithCancel(ctx)
	r := &partSender[T]{ctx: ctx, db: db, ready: make(chan T), waitBudget: initialWaitBudget}
	var given error
	var giving sync.WaitGroup
	giving.Go(func() {
		defer close(r.ready)
		given = give(ctx, r)
	})
	defer giving.Wait()
	defer cancel()
	for part := range r.ready {
		if err := take(part); err != nil {
			return err
		}
	}
	return given
}

func (db *DB) queryUnstreamed(ctx context.Context, q window.Query, take func(window.Answer) error) error {
	a, err := db.Query(ctx, q)
	if err != nil {
		return err
	}
	head := a
	head.Results = nil
	if err := take(head); err != nil || len(a.Results) == 0 {
		return err
	}
	return take(a)
}

// partSender takes parts on another goroutine, so that whoever reads the file never runs
// his code.
type partSender[T any] struct {
	ctx        context.Context // of the answer
	db         *DB
	ready      chan T
	waitBudget time.Duration // that is left
}

// send waits until the reader has taken a part. He may then let the next ones wait for
// more.
func (r *partSender[T]) send(part T, more time.Duration) error {
	began := time.Now()
	late := time.NewTimer(r.waitBudget)
	defer late.Stop()
	select {
	case r.ready <- part:
	case <-late.C:
		return ErrSlowReader
	case <-r.ctx.Done():
		return r.ctx.Err()
	case <-r.db.done:
		return r.db.stopReason()
	}
	r.waitBudget += more - time.Since(began)
	return nil
}

// answerStreamer hands over the parts of an answer. An answer that is held has none.
type answerStreamer struct {
	*partSender[window.Answer]

	merged int // rows that the whole answer will have read
	nodes  int // that were answered for last at once
}

// sendHeader hands over the part without results.
func (s *search) sendHeader(groups []resultGroup) error {
	if s.streamer == nil {
		return nil
	}
	if err := s.precount(groups); err != nil {
		return err
	}
	return s.streamer.send(s.buildAnswer(), 0)
}

// precount counts the rows and results of an answer by node, without a look at the
// rows themselves: the sets of nodes tell. So what is too much is refused before
// anything was handed over.
func (s *search) precount(groups []resultGroup) error {
	results := 0
	for i := range groups {
		g := &groups[i]
		s.group = g
		rows := s.newGatherer(g.nodes, func(at int, _ gatheredRow) error { s.nodeSet.Add(uint32(at)); return nil })
		rows.skipSketches = true
		count := func(nodes int) error {
			if results += nodes; results*s.query.Estimates() > maxStreamedEstimates {
				return limitExceeded("nodes", maxStreamedEstimates, "estimates")
			}
			return nil
		}
		err := s.eachPoint(rows.gatherBucket, resultCollector{
			done: count, slice: func() error { return nil }, window: func(_, nodes int) error { return count(nodes) },
		})
		if err != nil {
			return err
		}
		g.points = s.points
		if s.points*s.query.Estimates() > maxEstimates {
			return limitExceeded("step", maxEstimates, "estimates of one node")
		}
	}
	s.streamer.merged, s.rowsMerged, s.rows = s.rowsMerged, 0, 0
	return nil
}

// nextNodeBatchSize returns for how many nodes to answer next, of each of which there are so
// many numbers.
func (s *answerStreamer) nextNodeBatchSize(most, numbers int) int {
	s.nodes = min(max(s.db.batching.firstPartNodes, 2*s.nodes), s.db.batching.partEstimates/max(1, numbers), most)
	return s.nodes
}

// sendResults gives the results so far to who waits for them.
func (s *search) sendResults() error {
	if s.explicit != nil {
		return s.sendWindows()
	}
	if s.streamer == nil || len(s.results) == 0 {
		return nil
	}
	part := s.buildAnswer()
	s.results = nil // they are his
	return s.streamer.send(part, time.Duration(len(part.Results)*s.query.Estimates())*waitPerEstimate)
}
