package display

import (
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// ExpiryWarnings returns the sentence for a result whose ExpiredBefore is set, or nothing.
func ExpiryWarnings(metric window.Metric, expiredBefore int64) []string {
	if expiredBefore == 0 {
		return nil
	}
	return []string{fmt.Sprintf("the window reaches beyond the retention of %s: values before %s have expired, and are not counted",
		metric.Name(), window.FormatTime(expiredBefore))}
}

// maxExpiredNames limits the names in a sentence.
const maxExpiredNames = 5

// ExpiredNamesWarnings returns the sentence for a search in which some names have lost values, or nothing.
func ExpiredNamesWarnings(names []string) []string {
	if len(names) == 0 {
		return nil
	}

	list := strings.Join(names[:min(len(names), maxExpiredNames)], ", ")
	if rest := len(names) - maxExpiredNames; rest > 0 {
		list += fmt.Sprintf(" and %d more", rest)
	}
	return []string{"the window reaches beyond the retention of " + list + ": values that have expired were not searched"}
}
