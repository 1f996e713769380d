package query

import (
	"context"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestReader_ValidatesAndRecordsEveryQuery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		nodetest.Add(t, node, "m", "a", 1)
		nodetest.Add(t, node, "m", "b", 2)
		var merged []int
		r := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(_ window.Read, rows int, _ time.Duration) { merged = append(merged, rows) })
		ctx, now := t.Context(), r.Now()
		for name, run := range map[string]func(window.Query) error{
			"Query": func(q window.Query) error { _, err := r.Query(ctx, q, now); return err },
			"Outliers": func(q window.Query) error {
				_, err := r.RankNodes(ctx, window.OutliersQuery{Query: q}, now, 0)
				return err
			},
			"RankNodes": func(q window.Query) error {
				_, err := r.RankNodes(ctx, window.OutliersQuery{Query: q}, now, math.MaxInt)
				return err
			},
			"QueryStream": func(q window.Query) error {
				return r.QueryStream(ctx, q, now, func(window.Query, window.Answer) error { return nil })
			},
		} {
			merged = nil
			if err := run(window.Query{Metric: "9"}); !errors.As(err, new(*window.InputError)) {
				t.Errorf("%s(invalid metric) = %v, want an InputError", name, err)
			}
			if err := run(window.Query{Metric: "m", Span: window.Last(time.Hour)}); err != nil || len(merged) != 1 || merged[0] == 0 {
				t.Errorf("%s = %v and recorded %v, want one query with rows", name, err, merged)
			}
		}
	})
}

func TestRunStreamingQuery_RetriesOnlyBeforeTheFirstPart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, forwarder := nodetest.Open(t)
		attempts, parts := 0, 0
		read := func(_ context.Context, _ window.Query, send func(int) error) error {
			if attempts++; attempts >= 3 {
				send(0)
			}
			return raftfsm.ErrNoLeader
		}
		q := window.Query{Metric: "m", Span: window.Last(time.Hour)}
		err := runStreamingQuery(t.Context(), NewReader(node, forwarder, nodetest.NoOutcomes{}, nil), q, time.Now(), read, func(window.Query, int) error { parts++; return nil })
		if !errors.Is(err, raftfsm.ErrNoLeader) || attempts != 3 || parts != 1 {
			t.Errorf("runStreamingQuery = %v after %d attempts and %d parts, want ErrNoLeader, 3 and 1", err, attempts, parts)
		}
	})
}
