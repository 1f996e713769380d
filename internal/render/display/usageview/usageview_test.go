package usageview

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestNew_DescribesTheMember(t *testing.T) {
	f := func(m *dmtv1.MemberUsage, want string, wantUrgent bool) {
		t.Helper()
		r := New(&dmtv1.UsageResponse{Id: "m1", Member: m})
		if got := strings.Join(append(r.Notes, r.Disk, r.Forecast), " "); !strings.Contains(got, want) || r.IsUrgent != wantUrgent {
			t.Errorf("New(%v) = %q, urgent: %v, want %q and %v", m, got, r.IsUrgent, want, wantUrgent)
		}
	}
	filling := func(days float64) *dmtv1.MemberUsage {
		return &dmtv1.MemberUsage{Forecast: api.ForecastFilling, DaysUntilFull: &days, DailyGrowthBytes: new(int64(3 << 20))}
	}

	f(&dmtv1.MemberUsage{Forecast: api.ForecastFull, DaysUntilFull: new(0.0)}, "The disk is full.", true)
	f(filling(0.01), "full in under 2 hours", true)
	f(filling(1.5), "full in about 36 hours", true)
	f(filling(6.9), "(+3.0 MiB in the next day), the disk is full in about 7 days", true)
	f(filling(7.1), "about 7 days", false)
	f(&dmtv1.MemberUsage{Forecast: api.ForecastLasting, DailyGrowthBytes: new(int64(-2048))}, "(-2.0 KiB in the next day), the disk lasts", false)
	f(&dmtv1.MemberUsage{Forecast: api.ForecastUnknown}, "not known yet", false)
	f(&dmtv1.MemberUsage{Forecast: api.ForecastUnknown, FreeDiskBytes: -1}, "reusable. There is no forecast", false)
	f(&dmtv1.MemberUsage{PendingRemovals: 3}, "unfinished delete or quarantine: 3", false)
	f(&dmtv1.MemberUsage{UnnamedStreams: 4}, "OTLP: 4", false)
}
