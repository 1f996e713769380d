package loadcheck

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/window"
)

// LabelHashes describes the labels that all of some metrics have, as in label_hashes. It is sorted.
type LabelHashes []uint64

// HashLabels returns the description of a set of canonical metrics.
func HashLabels(metrics map[string]bool) LabelHashes {
	valuesByName := make(map[string][]string)
	for metric := range metrics {
		for _, l := range window.Metric(metric).Labels() {
			valuesByName[l.Name] = append(valuesByName[l.Name], l.Value)
		}
	}

	hashes := make(map[uint64]bool)
	for name, values := range valuesByName {
		if len(values) < len(metrics) {
			continue
		}
		hashes[HashMetric(name)] = true
		for _, value := range values {
			hashes[HashMetric(name+"="+value)] = true
		}
	}
	return slices.Sorted(maps.Keys(hashes))
}

// ConflictsWith reports whether a metric has one of the labels, with a value that none of the described metrics has.
func (h LabelHashes) ConflictsWith(metric string) bool {
	return slices.ContainsFunc(window.Metric(metric).Labels(), func(l window.Label) bool {
		_, hasName := slices.BinarySearch(h, HashMetric(l.Name))
		_, hasValue := slices.BinarySearch(h, HashMetric(l.Name+"="+l.Value))
		return hasName && !hasValue
	})
}
