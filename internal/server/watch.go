package server

import (
	"cmp"
	"context"
	"crypto/sha256"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxWatches limits the concurrent watches of one member. Each watch reruns its query up to ten
	// times a second.
	maxWatches = 1000

	// watchKeepAliveInterval is the longest time between two messages of a watch. A client
	// considers the member dead after three intervals without a message; see client.Watch.
	watchKeepAliveInterval = 5 * time.Second

	// watchRefreshInterval is how often a watch reruns its query even if the metric has not
	// changed. It bounds the delay until the result reflects values that expire or leave a moving
	// window.
	watchRefreshInterval = 10 * time.Second

	// minGatewayPollInterval limits how often a gateway, which learns of no changes, reruns a query.
	minGatewayPollInterval = time.Second
)

// Watch streams the result of a query whenever the result changes. A client that reads too slowly
// skips to the latest result, which is then marked with Gap.
func (s *readService) Watch(ctx context.Context, req *dmtv1.WatchRequest, stream *connect.ServerStream[dmtv1.WatchResponse]) error {
	w, err := s.newWatch(req)
	if err != nil {
		return s.errors.Map(err)
	}
	if err := s.watchLimiter.acquire(maxWatches, "watches"); err != nil {
		return err
	}
	defer s.watchLimiter.release()
	ctx, cancel := withShutdownCancel(ctx, s.streamsCtx)
	defer cancel()
	w.send = func(m *dmtv1.WatchResponse) error { return sendMessage(ctx, stream, m) }
	return finalStreamError(ctx, s.errors, w.run(ctx))
}

// queryWatch is the state of one Watch RPC, which reruns a query whenever its data changes.
type queryWatch struct {
	service         *readService
	query           *dmtv1.QueryRequest
	selector        window.Selector
	pollInterval    time.Duration
	minAppliedIndex uint64 // a result is sent only if its applied log index is at least this high
	// clientHasInitialResult is true if the client has reconnected to a watch whose time window
	// does not move. The client still has the result for log index minAppliedIndex.
	clientHasInitialResult bool

	send func(*dmtv1.WatchResponse) error

	lastResult            api.AnswerDigest // zero before the first result
	lastChangeIndex       uint64           // lastResult includes the metric's changes up to this log index
	lastQueryAt           time.Time
	lastSentAt            time.Time
	mayHaveSkippedResults bool // the client may have missed results, so the next result is marked with Gap
}

func (s *readService) newWatch(m *dmtv1.WatchRequest) (*queryWatch, error) {
	w := &queryWatch{service: s, query: m.GetQuery(), minAppliedIndex: m.GetAfterIndex()}
	if w.query == nil {
		return nil, &window.InputError{Field: "query", Reason: window.ReasonEmpty, Message: "a query to watch is required"}
	}
	q, err := api.QueryFromProto(w.query, s.sources.Now())
	if err != nil {
		return nil, err
	}
	if w.pollInterval, err = api.WatchEvery(m.GetEvery()); err != nil {
		return nil, err
	}
	_, moving := q.Span.Relative()
	moving = moving || string(q.Period) != w.query.GetPeriod() // such as this-month
	if w.selector, err = window.ParseSelector(string(q.Metric)); err != nil {
		return nil, err
	}
	w.clientHasInitialResult = w.minAppliedIndex > 0 && !moving
	w.mayHaveSkippedResults, w.query.Partial = w.minAppliedIndex > 0, nil
	if s.changedAt == nil {
		w.pollInterval, w.clientHasInitialResult = max(w.pollInterval, minGatewayPollInterval), false
	}
	return w, nil
}

// changedAt returns the log index of the metric's latest change. A gateway must presume one at every poll.
func (w *queryWatch) changedAt() (uint64, error) {
	if w.service.changedAt == nil {
		return w.lastChangeIndex + 1, nil
	}
	return w.service.changedAt(w.selector)
}

// run polls for changes until ctx ends.
func (w *queryWatch) run(ctx context.Context) error {
	tick := time.NewTicker(min(w.pollInterval, watchKeepAliveInterval))
	defer tick.Stop()
	for {
		if err := w.poll(ctx); err != nil {
			return err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// poll reruns the query if the metric has changed or a refresh is due. It sends a keep-alive on an
// idle stream.
func (w *queryWatch) poll(ctx context.Context) error {
	changedIndex, err := w.changedAt()
	if err != nil {
		return err
	}
	since := time.Since(w.lastQueryAt)
	if w.lastQueryAt.IsZero() || since >= watchRefreshInterval || changedIndex > w.lastChangeIndex && since >= w.pollInterval-w.pollInterval/10 {
		if err := w.rerunQuery(ctx, changedIndex); err != nil {
			return err
		}
	}
	if time.Since(w.lastSentAt) >= watchKeepAliveInterval {
		return w.sendAndDetectSlowClient(&dmtv1.WatchResponse{})
	}
	return nil
}

// rerunQuery runs the watched query again, and sends the result if it has changed. The argument
// changedIndex is the log index of the metric's latest change.
func (w *queryWatch) rerunQuery(ctx context.Context, changedIndex uint64) error {
	w.lastQueryAt = time.Now()
	defer querymem.From(ctx).Shrink(0)
	head, results, err := w.queryWithKeepAlives(ctx)
	switch {
	case connect.CodeOf(err) == connect.CodeNotFound:
		w.lastChangeIndex = changedIndex
		return nil // the metric may be created later
	case err != nil:
		return err
	case w.service.changedAt == nil:
		// A sum of indexes falls if a cluster is replaced, and the client would then discard every result.
		w.minAppliedIndex = max(w.minAppliedIndex, head.GetAppliedIndex())
		head.AppliedIndex = w.minAppliedIndex
	case head.GetAppliedIndex() < w.minAppliedIndex:
		return nil // the client already has a newer result, from another member
	}
	digest, err := digestAnswer(head, results)
	if err != nil {
		return err
	}
	same := digest == w.lastResult
	if w.lastResult == (api.AnswerDigest{}) && w.clientHasInitialResult {
		// The metric may have changed again while the query waited for this member to catch up. The
		// result includes that change, so read the index of the latest change again.
		if changedIndex, err = w.changedAt(); err != nil {
			return err
		}
		same = changedIndex <= w.minAppliedIndex
	}
	w.lastResult, w.lastChangeIndex = digest, changedIndex
	if same {
		return nil
	}

	m, err := watchedResultList.Attach(ctx, &dmtv1.WatchResponse{Answer: head, Gap: w.mayHaveSkippedResults}, results)
	if err != nil {
		return err
	}
	return w.sendAndDetectSlowClient(m)
}

// digestAnswer is api.DigestAnswer for a response whose results may be too many to convert at once.
func digestAnswer(head *dmtv1.QueryResponse, results [][]window.Result) (api.AnswerDigest, error) {
	ofHead, err := api.DigestAnswer(head)
	hash := sha256.New()
	hash.Write(ofHead[:])

	// The concatenated encodings do not depend on where the parts end.
	for part := range resultList.Parts(results) {
		encoded, partErr := proto.MarshalOptions{Deterministic: true}.Marshal(part)
		hash.Write(encoded)
		err = cmp.Or(err, partErr)
	}
	return api.AnswerDigest(hash.Sum(nil)), err
}

// queryWithKeepAlives runs the watched query. It sends keep-alives meanwhile, or the client would give up
// its place in the queue for memory.
func (w *queryWatch) queryWithKeepAlives(ctx context.Context) (head *dmtv1.QueryResponse, _ [][]window.Result, _ error) {
	ctx, stop := keepAlive(ctx, watchKeepAliveInterval, func() error { return w.send(&dmtv1.WatchResponse{}) })
	defer stop()

	now := w.service.sources.Now()
	q, err := api.QueryFromProto(w.query, now)
	if err != nil {
		return nil, nil, err
	}
	res, err := readList(ctx, w.service, requestOf(w.query), resultList, queryReader(q, now, api.CalendarWarnings(w.query), false))
	if err != nil {
		return nil, nil, err
	}
	return res.head, res.elements, nil
}

// sendAndDetectSlowClient sends a message. If sending takes longer than the watch interval, the
// client may have missed results, so the next result is marked with Gap.
func (w *queryWatch) sendAndDetectSlowClient(m *dmtv1.WatchResponse) error {
	began := time.Now()
	if err := w.send(m); err != nil {
		return err
	}
	w.lastSentAt = time.Now()
	if m.Answer != nil {
		w.mayHaveSkippedResults = false
	}
	if w.lastSentAt.Sub(began) > w.pollInterval {
		w.mayHaveSkippedResults = true
	}
	return nil
}
