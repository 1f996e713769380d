package storage

import (
	"context"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxStreamedEstimates limits the number of results times the estimates per result in a
	// streamed response. It allows 10,000 nodes with 838 estimates each, and bounds time rather
	// than memory.
	maxStreamedEstimates = 1 << 23

	// A streamed query keeps its snapshot open, so it limits how long it waits for the consumer.
	// The limit is initialWaitBudget in total, plus waitPerEstimate for each estimate delivered.
	// The consumer must thus read about 2 MB/s.
	initialWaitBudget = 30 * time.Second
	waitPerEstimate   = 50 * time.Microsecond
)

// QueryStream evaluates a query as Query does, and passes the response to onPart in parts as they
// become ready. The first part has no results. Each later part has the next results, and all parts
// have the metadata. All parts come from one snapshot.
//
// Memory is bounded by one part, so a response by node may be larger than Query allows. If onPart
// is too slow, the snapshot is released, and QueryStream returns ErrSlowReader once onPart returns.
// A slow onPart blocks neither Close nor writers.
func (db *DB) QueryStream(ctx context.Context, q window.Query, onPart func(window.Answer) error) error {
	if !q.ByNode { // a query that is not by node has few results, and needs no streaming
		return db.queryUnstreamed(ctx, q, onPart)
	}
	return streamResponseParts(ctx, db, onPart, func(ctx context.Context, to *responsePartSender[window.Answer]) error {
		_, err := db.runQuery(ctx, &queryExecution{query: q, streamer: &responseStreamer{responsePartSender: to}})
		return err
	})
}

// streamResponseParts runs produce on a new goroutine, and calls onPart for each piece of the
// response that produce sends.
func streamResponseParts[T any](ctx context.Context, db *DB, onPart func(T) error, produce func(context.Context, *responsePartSender[T]) error) error {
	ctx, cancel := context.WithCancel(ctx)
	r := &responsePartSender[T]{ctx: ctx, db: db, parts: make(chan T), waitBudget: initialWaitBudget}
	var produceErr error
	var producing sync.WaitGroup
	producing.Go(func() {
		defer close(r.parts)
		produceErr = produce(ctx, r)
	})
	defer producing.Wait()
	defer cancel()
	for part := range r.parts {
		if err := onPart(part); err != nil {
			return err
		}
	}
	return produceErr
}

func (db *DB) queryUnstreamed(ctx context.Context, q window.Query, onPart func(window.Answer) error) error {
	a, err := db.Query(ctx, q)
	if err != nil {
		return err
	}
	head := a
	head.Results = nil
	if err := onPart(head); err != nil || len(a.Results) == 0 {
		return err
	}
	return onPart(a)
}

// responsePartSender passes the pieces of a streamed response to the consumer's goroutine. The
// goroutine that reads the file thus never runs the consumer's code.
type responsePartSender[T any] struct {
	ctx        context.Context // context of the query
	db         *DB
	parts      chan T
	waitBudget time.Duration // remaining time that send may block
}

// send blocks until the consumer has received part, and then adds extraWait to the wait budget. It
// returns ErrSlowReader if the budget runs out.
func (r *responsePartSender[T]) send(part T, extraWait time.Duration) error {
	began := time.Now()
	late := time.NewTimer(r.waitBudget)
	defer late.Stop()
	select {
	case r.parts <- part:
	case <-late.C:
		return ErrSlowReader
	case <-r.ctx.Done():
		return r.ctx.Err()
	case <-r.db.stopped:
		return r.db.stoppedError()
	}
	r.waitBudget += extraWait - time.Since(began)
	return nil
}

// responseStreamer sends the parts of a streamed response.
type responseStreamer struct {
	*responsePartSender[window.Answer]

	expectedRowCount  int // number of rows that the whole query will merge
	lastNodeBatchSize int // size of the last batch of nodes
}

// sendResponseMetadata sends the first part of a streamed response, which has no results.
func (s *queryExecution) sendResponseMetadata(groups []resultGroup) error {
	if s.streamer == nil {
		return nil
	}
	if err := s.countRowsAndResults(groups); err != nil {
		return err
	}
	return s.streamer.send(s.buildResponse(), 0)
}

// countRowsAndResults counts the rows and results of a query by node from the node sets alone. An
// oversized query is thus rejected before anything is sent.
func (s *queryExecution) countRowsAndResults(groups []resultGroup) error {
	results := 0
	for i := range groups {
		g := &groups[i]
		s.currentResultGroup = g
		rows := s.newNodeRowReader(g.selectedNodes, func(at int, _ bufferedRow) error { s.nodeSet.Add(uint32(at)); return nil })
		rows.skipSketches = true
		count := func(nodes int) error {
			if results += nodes; results*s.query.Estimates() > maxStreamedEstimates {
				return limitExceededError("nodes", maxStreamedEstimates, "estimates")
			}
			return nil
		}
		err := s.scanResults(rows.readBucket, resultCollector{
			onResultEnd: count, onSubwindowEnd: func() error { return nil }, onWindowEnd: func(_, nodes int) error { return count(nodes) },
		})
		if err != nil {
			return err
		}
		g.resultsPerNode = s.pointCount
		if s.pointCount*s.query.Estimates() > maxEstimates {
			return limitExceededError("step", maxEstimates, "estimates of one node")
		}
	}
	s.streamer.expectedRowCount, s.rowsMerged, s.rowsRead = s.rowsMerged, 0, 0
	return nil
}

// nextNodeBatchSize returns how many nodes to evaluate next, up to limit.
func (s *responseStreamer) nextNodeBatchSize(limit, estimatesPerNode int) int {
	s.lastNodeBatchSize = min(max(s.db.queryBatching.nodesInFirstResponsePart, 2*s.lastNodeBatchSize), s.db.queryBatching.maxEstimatesPerResponsePart/max(1, estimatesPerNode), limit)
	return s.lastNodeBatchSize
}

// sendResults passes the results so far to the consumer, if the query is streamed.
func (s *queryExecution) sendResults() error {
	if s.explicitWindows != nil {
		return s.sendWindowResults()
	}
	if s.streamer == nil || len(s.results) == 0 {
		return nil
	}
	part := s.buildResponse()
	s.results = nil // the consumer owns the slice now
	return s.streamer.send(part, time.Duration(len(part.Results)*s.query.Estimates())*waitPerEstimate)
}
