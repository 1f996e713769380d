package main

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestLoad_LedgerTakesFewRequests(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)

	var requests atomic.Int64
	o := loadTest{t: t, addr: addr}.through(func(procedure string) bool {
		if procedure == dmtv1connect.TrackerReadLoadsProcedure || procedure == dmtv1connect.TrackerWriteLoadsProcedure {
			requests.Add(1)
		}
		return true
	})

	a := randomRows("a", time.Hour, 1)
	f := func(rows, values int, want int64) {
		t.Helper()
		requests.Store(0)
		o.load("m", values, "", o.file(a[:rows]))
		if got := requests.Load(); got != want {
			t.Errorf("the load of %d new rows makes %d requests to the ledger, want %d", values, got, want)
		}
	}
	f(300, 300, 5)
	f(300, 0, 1)
	f(600, 300, 5)

	// Each file is planned once. The second meets the first, and so reads its record again.
	requests.Store(0)
	o.load("two", 600, "", o.file(a[:301]), o.file(a[300:]))
	if got := requests.Load(); got != 12 {
		t.Errorf("the load of two files makes %d requests to the ledger, want 12", got)
	}
}
