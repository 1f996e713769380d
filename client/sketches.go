package client

import (
	"context"
	"fmt"
	"iter"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// StoredSketch is what a cluster has stored of one metric, node and bucket.
type StoredSketch struct {
	Metric window.Metric
	Node   string
	// The values were measured within Width from Start. Old ones are kept in wider
	// buckets.
	Start  time.Time
	Width  time.Duration
	Sketch *sketch.Sketch
}

// Sketches loops over what the cluster has stored, in parts, sorted by metric, time and
// node: to take it elsewhere, or to work on the bins. Load.AddSketch counts it again. Of
// a question, Metric, Span, Nodes, Exclude, NodeSyntax, Offset, Align, Read and MaxStaleness
// count. All sketches are of one state, and are never held whole.
//
// An error is the last element, and then sketches are missing. Errors are those of
// QueryStream; who takes fewer than 1,000 sketches a second for long is cut off.
func (c *Client) Sketches(ctx context.Context, q window.Query) iter.Seq2[[]StoredSketch, error] {
	return func(yield func([]StoredSketch, error) bool) {
		if _, err := q.Check(time.Now(), 1); err != nil {
			yield(nil, refusal(err, ""))
			return
		}
		request := api.SketchesToProto(q)
		r, err := persist(ctx, c, func(within context.Context, m *member) (*reply[dmtv1.SketchesResponse], error) {
			return openReply(ctx, within, m, (*member).Sketches, request)
		})
		if err != nil {
			yield(nil, err)
			return
		}
		defer r.close()
		n, part := 0, r.first
		for part.GetAppliedIndex() == 0 {
			sketches, err := sketchesFromProto(part.GetSketches())
			if err != nil {
				yield(nil, fmt.Errorf("answer of the cluster: %w", err))
				return
			}
			n += len(sketches)
			if len(sketches) > 0 && !yield(sketches, nil) {
				return
			}
			if part, err = r.next(); err != nil {
				c.members.failed(r.member)
				yield(nil, cutShort(ctx, number(uint64(n), "sketch"), err))
				return
			}
		}
		api.KeepAnswer(ctx, part)
		if n == 0 {
			yield(nil, ErrNoData)
		}
	}
}

func sketchesFromProto(messages []*dmtv1.BucketSketch) ([]StoredSketch, error) {
	sketches := make([]StoredSketch, len(messages))
	for i, m := range messages {
		sketches[i] = StoredSketch{
			Metric: window.Metric(m.GetMetric()), Node: m.GetNode(), Sketch: new(sketch.Sketch),
			Start: time.Unix(m.GetStart(), 0), Width: time.Duration(m.GetWidthS()) * time.Second,
		}
		if err := sketches[i].Sketch.UnmarshalBinary(m.GetSketch()); err != nil {
			return nil, fmt.Errorf("%s of %s at %d: %w", m.GetMetric(), m.GetNode(), m.GetStart(), err)
		}
	}
	return sketches, nil
}
