package promql

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

// withStoredForms adds the repaired form of each value that OTLP and remote write do not store as
// it was sent. It keeps the original too, because dmt's own clients can store a line break.
func withStoredForms(values ...string) []string {
	all := slices.Clip(values)
	for _, v := range values {
		if stored := intake.RepairLabelValue(v); stored != v {
			all = append(all, stored)
		}
	}

	return all
}
