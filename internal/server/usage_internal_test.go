package server

import (
	"math"
	"testing"
	"testing/synctest"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestUsage_ConvertsTheForecast(t *testing.T) {
	t.Parallel()
	table := &usage.Table{Now: usage.Day, Width: window.Day, CompleteUntil: usage.Day, Measured: window.Span{To: usage.Day}}
	table.Inflows = []usage.Inflow{{To: table, Scale: 1}}
	var forecast usage.Forecast
	forecast.Add(usage.Cohort{Table: table}, 1000)

	f := func(freeBytes int64, want string, wantDays float64) {
		t.Helper()
		got := diskUsageToProto(usage.Disk{FreeBytes: freeBytes}, &forecast)
		if got.GetForecast() != want || math.Abs(got.GetDaysUntilFull()-wantDays) > 1e-3 || got.GetDailyGrowthBytes() != 1000 {
			t.Errorf("with %d bytes free, the member is %v, want %s in %v days", freeBytes, got, want, wantDays)
		}
	}
	f(2500, api.ForecastFilling, 2.5)
	f(1e6, api.ForecastLasting, 0)
}

func TestUsage_LimitsConcurrentReports(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		srv, _ := startSingleMember(t)
		srv.usageLimiter.openCount.Store(maxUsageReports - 1)
		for range 2 {
			if _, err := srv.reportUsage(t.Context(), &dmtv1.UsageRequest{}); err != nil {
				t.Errorf("Usage below the limit = %v", err)
			}
		}

		srv.usageLimiter.openCount.Store(maxUsageReports)
		if _, err := srv.reportUsage(t.Context(), &dmtv1.UsageRequest{}); connect.CodeOf(err) != connect.CodeResourceExhausted {
			t.Errorf("Usage at the limit = %v, want resource_exhausted", err)
		}
	})
}
