package load

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestDescribeTargetTiers(t *testing.T) {
	const now, hour, day = 1_800_000_000, 3600, 86400
	f := func(tiers window.Tiers, first, last int64, want string) {
		t.Helper()
		if got := describeTargetTiers(tiers, now-first, now-last, now); got != want {
			t.Errorf("describeTargetTiers of %d to %d s ago = %q, want %q", first, last, got, want)
		}
	}
	f(window.ForeverTiers(), 9000*day, 0, "stored in the 10s tier, kept forever")
	f(window.StandardTiers(), hour, 0, "stored in the 10s tier, later in wider buckets, kept forever (by node until 730d old)")
	f(window.StandardTiers(), 60*day, 30*day, "stored in the 1h tier, later in wider buckets, kept forever (by node until 730d old)")
	f(window.StandardTiers(), 9000*day, 0, "stored in the 10s to 1d tiers, later in wider buckets, kept forever (by node until 730d old)")
	f(window.StandardTiers(), 200*day, 100*day, "stored in the 1d tier, kept forever (by node until 730d old)")
	f(window.Tiers{{Width: window.Hour, KeepNode: 90 * day, KeepFleet: 90 * day}}, day, 0, "stored in the 1h tier, kept until 90d old")
	f(window.StandardTiers(), 9000*day, 8000*day, "older than all retention")
	f(window.ForeverTiers(), 730*day, 8000*day, "older than all retention")
}
