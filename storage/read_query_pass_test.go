package storage

import (
	"fmt"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each window of a weighted query has a pass of its own, whose cover has a run for each span of the hours.
func TestQuery_HoldsFewCoversAtOnce(t *testing.T) {
	testenv.Long(t)
	db := newDB(t)
	end := window.Hour.Floor(epoch.Unix())
	mustApply(t, db, batches(2, epoch.UnixMilli(), batch(1, 1, epoch.UnixMilli(), newDelta("m", "a", end-3600, 1))))

	const windows, spansPerWindow = 1000, 720
	q := window.Query{
		Metric: "m", Span: window.Span{From: end - windows*3600, To: end}, Step: time.Hour, Range: spansPerWindow * time.Hour, Vote: window.PerNode,
	}
	for hour := range 24 {
		q.Hours = append(q.Hours, fmt.Sprintf("%02d:00-%02d:30", hour, hour))
	}
	q, err := q.Check(epoch, window.Width(10))
	if err != nil {
		t.Fatal(err)
	}

	ctx, account := querymem.New(querymem.Limits{}, nil).Open(t.Context())
	a, err := db.Query(ctx, q)
	if err != nil || len(a.Results) != 1 {
		t.Fatalf("Query = %+v, %v, want one result", a, err)
	}
	if got, least := account.PeakBytes(), int64(maxKeptRuns*runBytes); got < least || got > 2*least {
		t.Errorf("the query declared %d bytes, want the %d of the kept covers, and little more", got, least)
	}
}
