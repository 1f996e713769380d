package query

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// budgetWarning accompanies the result of a search that has spent its timeBudget.
const budgetWarning = "for lack of time, some names were examined only as a whole and in the steps of the window, " +
	"so a slow service or a short slowdown may be missing: select fewer names, or run dmt changes with --timeout 1m"

// omissionPhrases occur in the warnings of a search that may have missed a change or a disruption, also in those of 0.11.0.
var omissionPhrases = []string{budgetWarning, " searched for stopped or failing services: ", " was not examined: ", " was examined only as a whole: "}

// IsOmissionWarning reports whether a warning of window.Changes says that the search has left out names or services.
// A quarantined name is left out on purpose.
func IsOmissionWarning(warning string) bool {
	return !strings.HasSuffix(warning, "all of its values are quarantined") &&
		slices.ContainsFunc(omissionPhrases, func(phrase string) bool { return strings.Contains(warning, phrase) })
}

// timeBudget limits the time for groups and shorter steps, whose cost grows with the size of an incident. The zero value
// has no limit. It is safe for concurrent use.
type timeBudget struct {
	until      time.Time
	hasSkipped atomic.Bool
}

// newTimeBudget takes half of the time that ctx has left. The rest is for whole names, and for the explanations.
func newTimeBudget(ctx context.Context) *timeBudget {
	b := new(timeBudget)
	if deadline, ok := ctx.Deadline(); ok {
		b.until = deadline.Add(-time.Until(deadline) / 2)
	}
	return b
}

// firstHalf returns a separate budget that ends halfway to the end of b.
func (b *timeBudget) firstHalf() *timeBudget {
	half := new(timeBudget)
	if !b.until.IsZero() {
		half.until = b.until.Add(-time.Until(b.until) / 2)
	}
	return half
}

// isSpent reports whether the caller must skip its work, and records that.
func (b *timeBudget) isSpent() bool {
	if b.until.IsZero() || time.Now().Before(b.until) {
		return false
	}
	b.hasSkipped.Store(true)
	return true
}
