package otlp

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// Micrometer accompanies each observation x with a long task timer x.active, which describes the
// tasks in progress. OTLP has no gauge histogram, so it is exported as an ordinary one, although
// its counts rise and fall and it repeats a task at every export. Only its name reveals that.

const micrometerSDK = "io.micrometer"

var reasonLongTaskTimer = outcome.Reason{Kind: outcome.Ignored, Code: "gauge_histogram",
	Remedy: "Micrometer's *.active describes the tasks in progress, and its counts are not cumulative; " +
		"query the timer without that suffix, or rename the meter if it is an ordinary timer"}

// ignoreLongTaskTimer reports whether a histogram is one of Micrometer's long task timers. If so, it
// records the outcomes of the points.
func ignoreLongTaskTimer[P dataPoint](d *decoder, in *instrument, points []P) bool {
	if !d.currentResource.isMicrometer || !strings.HasSuffix(in.name, ".active") {
		return false
	}

	ignorePoints(d, in.name, reasonLongTaskTimer, points)
	return true
}
