package server

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// viewCounter is a context that notices two open views of a DB. Every read looks up the caller's limits
// in its context once it has a view.
type viewCounter struct {
	context.Context
	db       *storage.DB
	isNested atomic.Bool
}

func (c *viewCounter) Value(key any) any {
	if c.db.Stats().Views > 1 {
		c.isNested.Store(true)
	}
	return c.Context.Value(key)
}

// A second read transaction would wait for a flush that maps the file again, which waits for the first.
func TestStreamQuery_OpensOneReadTransactionAtATime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		for i := range 200 { // several parts
			add := &dmtv1.AddValuesRequest{Metric: `m{route="/"}`, Node: fmt.Sprint("n", i), Values: []int64{1}}
			if _, err := srv.AddValues(t.Context(), add); err != nil {
				t.Fatal(err)
			}
		}

		f := func(q window.Query, wantInHeader string) {
			t.Helper()
			q.Metric = "m{*}"
			q.Span = window.All()
			q.ByNode = true

			ctx := &viewCounter{Context: t.Context(), db: srv.raftNode.Store()}
			var messages []*dmtv1.QueryStreamResponse
			err := streamQuery(ctx, srv.reader, q, time.Now(), nil, func(m *dmtv1.QueryStreamResponse) error {
				messages = append(messages, m)
				return nil
			})
			if err != nil || ctx.isNested.Load() {
				t.Fatalf("streamQuery(%+v) = %v, with nested transactions: %v", q, err, ctx.isNested.Load())
			}

			header, end := messages[0].GetHead(), messages[len(messages)-1].GetEnd()
			if !strings.Contains(header.String(), wantInHeader) || end.GetResults() != 200 {
				t.Errorf("streamQuery(%+v) sends %v and %v, want %q and 200 results", q, header, end, wantInHeader)
			}
		}

		f(window.Query{GroupBy: []string{"rout"}}, "has the label route")
		f(window.Query{Nodes: []string{"n*", "nobody"}}, "nobody")
	})
}
