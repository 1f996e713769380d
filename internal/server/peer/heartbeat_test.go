package peer

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestIsBelowDiskFloor_ReadsTheAlarmOnlyWithoutTheField(t *testing.T) {
	// This is the alarm of 0.5.0.
	alarms := []*dmtv1.AlarmDetail{{Alarm: "disk_full", Text: "m1 needs 64.0 MiB of free disk for its log, so deleting data is not enough"}}

	for m, want := range map[*dmtv1.HeartbeatResponse]bool{
		{}:                          false,
		{Alarms: alarms}:            true,
		{BelowDiskFloor: new(true)}: true,
		{BelowDiskFloor: new(false), Alarms: alarms}: false,
	} {
		if got := isBelowDiskFloor(m); got != want {
			t.Errorf("isBelowDiskFloor(%v) = %t, want %t", m, got, want)
		}
	}
}
