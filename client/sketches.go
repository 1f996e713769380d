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

// StoredSketch is the stored sketch of one metric, node and bucket.
type StoredSketch struct {
	Metric window.Metric
	Node   string
	// The values were measured in [Start, Start+Width). Older values are stored in wider buckets.
	Start  time.Time
	Width  time.Duration
	Sketch *sketch.Sketch
}

// Sketches yields the stored sketches in parts, sorted by metric, time and node. Use it to export
// data or to work with the bins; Load.AddSketch imports the sketches again. It uses only these
// fields of q: Metric, Span, Nodes, Exclude, NodeSyntax, Offset, Align, Read and MaxStaleness. All
// sketches come from one snapshot, and are never held in memory together.
//
// An error ends the sequence and means that sketches are missing. The errors are those of
// QueryStream. The cluster aborts the export if the caller keeps consuming fewer than 1,000
// sketches a second.
func (c *Client) Sketches(ctx context.Context, q window.Query) iter.Seq2[[]StoredSketch, error] {
	return func(yield func([]StoredSketch, error) bool) {
		if _, err := q.Check(time.Now(), 1); err != nil {
			yield(nil, newRefusedError(err, ""))
			return
		}
		request := api.SketchesToProto(q)
		r, err := retryForeground(ctx, c, func(attemptCtx context.Context, m *member) (*responseStream[dmtv1.SketchesResponse], error) {
			return openStream(ctx, attemptCtx, m, (*member).Sketches, request)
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
				yield(nil, fmt.Errorf("decode response: %w", err))
				return
			}
			n += len(sketches)
			if len(sketches) > 0 && !yield(sketches, nil) {
				return
			}
			if part, err = r.next(); err != nil {
				c.conn.members.markFailed(r.member)
				yield(nil, truncatedError(ctx, pluralise(uint64(n), "sketch"), err))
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
			return nil, fmt.Errorf("sketch of metric %s, node %s at %d: %w", m.GetMetric(), m.GetNode(), m.GetStart(), err)
		}
	}
	return sketches, nil
}
