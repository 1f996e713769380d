package remotewrite

import "strings"

// The counts of a gauge histogram rise and fall, so it cannot be ingested. Prometheus' text format
// has no type for it, and remote write 1.0 sends types only once a minute. Most gauge histograms are
// Micrometer's long task timers, which this file recognises by their other series.

// activeTimerSuffix ends the name of the long task timer that Micrometer adds to each observation.
const activeTimerSuffix = "_active_seconds"

// gaugeMarks lists the series that reveal a gauge histogram. Such a series has the labels of the
// histogram, and its name with a suffix.
var gaugeMarks = [...]struct{ histogramSuffix, seriesSuffix string }{
	{"", "_gcount"},               // OpenMetrics, and the text format of Micrometer from 1.13 on
	{"_seconds", "_active_count"}, // Micrometer up to 1.12
	{activeTimerSuffix, "_max"},   // Micrometer in every format, including protobuf, which has no _gcount
}

// cutGaugeMark returns the name of the gauge histogram that a series reveals, or false if it reveals none.
func cutGaugeMark(series string) (string, bool) {
	for _, mark := range &gaugeMarks {
		if name, ok := strings.CutSuffix(series, mark.seriesSuffix); ok && strings.HasSuffix(name, mark.histogramSuffix) {
			return name, true
		}
	}

	return "", false
}

// isConvertedActiveTimer reports whether Prometheus has converted h from the text form of a long
// task timer. That form has _gsum in place of _sum, so the result has values but no sum.
func (h *histogram) isConvertedActiveTimer(name string) bool {
	return h.schema == customBucketsSchema && h.count > 0 && h.sum == 0 && strings.HasSuffix(name, activeTimerSuffix)
}
