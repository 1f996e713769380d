package storage

import (
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// CheckNames returns a *window.InputError if a member at this format may be unable to read a valid metric or selector, or
// a valid node ID. Either may be empty.
//
// Before format 10, a member may have been built with the tables of Unicode 15. It would leave a metric with a later
// character out of its results, and stop at a command that has one.
func (f ClusterFormat) CheckNames(metric, node string) error {
	if f >= ClusterFormat10 {
		return nil
	}
	if err := checkUnicode15("metric", window.ReasonBadMetric, metric); err != nil {
		return err
	}
	return checkUnicode15("node", window.ReasonBadNode, node)
}

func checkUnicode15(field, reason, text string) error {
	for _, r := range text {
		if !window.IsPrintable(r) {
			message := fmt.Sprintf("%U is newer than Unicode 15, and needs cluster format %d: finish the upgrade", r, ClusterFormat10)
			return &window.InputError{Field: field, Reason: reason, Message: message}
		}
	}
	return nil
}
