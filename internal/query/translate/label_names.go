package translate

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// maxListedLabels limits the label names in a hint, to keep it readable.
const maxListedLabels = 20

// DescribeLabels returns a phrase such as "the labels job, route" for some stored label names.
func DescribeLabels(stored []string) string {
	var labels []string
	for _, label := range stored {
		labels = append(labels, strings.TrimPrefix(label, window.ResourcePrefix))
	}
	slices.Sort(labels)
	labels = slices.Compact(labels)

	switch rest := len(labels) - maxListedLabels; {
	case len(labels) == 0:
		return "no labels"
	case len(labels) == 1:
		return "the label " + labels[0]
	case rest > 0:
		return fmt.Sprintf("the labels %s and %d more", strings.Join(labels[:maxListedLabels], ", "), rest)
	}
	return "the labels " + strings.Join(labels, ", ")
}

// OverflowLabels replace the labels of a value when its sender has too many label sets. The Go client sets the first to
// "true", and OpenTelemetry's SDKs the second.
var OverflowLabels = []string{"overflow", "otel_metric_overflow"}
