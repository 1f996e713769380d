package api

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

func TestWeekPartFromResult_RejectsUnknownParts(t *testing.T) {
	for _, m := range []*dmtv1.Result{{Weekday: new("Monday")}, {Hour: new(uint32(24))}} {
		if part, err := weekPartFromResult(m); err == nil {
			t.Errorf("weekPartFromResult(%v) = %v, want an error", m, part)
		}
	}
}
