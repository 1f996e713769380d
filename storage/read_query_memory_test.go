package storage

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestQuery_NamesAStepAndAWindowThatFitIntoMemory(t *testing.T) {
	db := newDB(t)
	end := window.Hour.Floor(epoch.Unix())
	var deltas []Delta
	for node := range 10 {
		deltas = append(deltas, newDelta("m", fmt.Sprint("n", node), end-3*3600, 1))
	}
	mustApply(t, db, batches(2, epoch.UnixMilli(), batch(1, 1, epoch.UnixMilli(), deltas...)))

	// The heap of any test exceeds such a process, so a query has the least memory, of 12 %.
	budget := querymem.New(querymem.Limits{ProcessBytes: 5 << 20}, nil)
	query := func(last, step string) error {
		length, lengthErr := window.ParseDuration(last)
		width, widthErr := window.ParseDuration(step)
		q, err := window.Query{
			Metric: "m", ByNode: true, Span: window.Span{From: end - int64(length/time.Second), To: end}, Step: width, Range: 1000 * width,
		}.Check(epoch, window.Width(10))
		if lengthErr != nil || widthErr != nil || err != nil {
			t.Fatal(lengthErr, widthErr, err)
		}

		ctx, account := budget.Open(t.Context())
		defer account.Shrink(0)
		_, err = db.Query(ctx, q)
		return err
	}

	err := query("3h", "10s")
	advice := regexp.MustCompile(`a step of at least (\w+), a window of at most (\w+), or fewer than the 10 series`).FindStringSubmatch(fmt.Sprint(err))
	if advice == nil {
		t.Fatalf("Query = %v, want it rejected with a step and a window", err)
	}
	if stepErr, windowErr := query("3h", advice[1]), query(advice[2], "10s"); stepErr != nil || windowErr != nil {
		t.Errorf("after %q: %v, %v; want success", advice[0], stepErr, windowErr)
	}
}
