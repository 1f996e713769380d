package client

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// QueryStream is like Query, but yields the result in parts while the cluster computes it. Use it
// for per-node results of thousands of nodes: they may exceed the size limit of Query, and are
// never held in memory as a whole. The first part has all fields except Results. The later parts
// carry the results, in the same order as Query. All parts come from one snapshot. Breaking out of
// the loop cancels the query in the cluster.
//
// An error ends the sequence and means that the result is incomplete. Before the first part, the
// errors are those of Query. After it, the loss of the member yields ErrUnavailable, because no
// other member has the same snapshot. If no values match, ErrNoData follows the first part. The
// cluster has 30 s to produce each part, and it aborts the query if the caller falls more than 30 s
// behind.
func (c *Client) QueryStream(ctx context.Context, q window.Query) iter.Seq2[window.Answer, error] {
	return func(yield func(window.Answer, error) bool) {
		if _, err := q.Check(time.Now(), 1); err != nil {
			yield(window.Answer{}, newRefusedError(err, ""))
			return
		}
		request := api.QueryToProto(q)
		s, err := retryForeground(ctx, c, func(attemptCtx context.Context, m *member) (*queryStream, error) {
			return openQueryStream(ctx, attemptCtx, m, request)
		})
		if err != nil {
			yield(window.Answer{}, err)
			return
		}
		defer s.close()
		if !yield(s.head, nil) {
			return
		}
		results := 0
		for !s.reader.Ended {
			part, err := s.nextPart()
			if err != nil {
				c.conn.members.markFailed(s.member)
				yield(window.Answer{}, truncatedError(ctx, pluralise(uint64(results), "result"), err))
				return
			}
			results += len(part.Results)
			if len(part.Results) > 0 && !yield(part, nil) {
				return
			}
		}
		if results == 0 {
			yield(window.Answer{}, ErrNoData)
		}
	}
}

// queryStream is a streaming query response whose header has been received.
type queryStream struct {
	*responseStream[dmtv1.QueryStreamResponse]
	reader api.PartReader
	head   window.Answer
}

func openQueryStream(ctx, attemptCtx context.Context, m *member, request *dmtv1.QueryRequest) (*queryStream, error) {
	r, err := openStream(ctx, attemptCtx, m, (*member).QueryStream, request)
	if err != nil {
		return nil, err
	}
	a := &queryStream{responseStream: r}
	if err = checkUnderstood(request, r.first.GetHead()); err == nil {
		a.head, err = a.decodePart(r.first)
	}
	if err != nil {
		a.close()
		return nil, err
	}
	return a, nil
}

// nextPart receives and decodes the next part of the result.
func (a *queryStream) nextPart() (window.Answer, error) {
	m, err := a.next()
	if err != nil {
		return window.Answer{}, err
	}
	return a.decodePart(m)
}

func (a *queryStream) decodePart(m *dmtv1.QueryStreamResponse) (window.Answer, error) {
	part, err := a.reader.Read(m)
	if err != nil {
		return window.Answer{}, fmt.Errorf("decode response: %w", err)
	}
	return part, nil
}
