package agent

import (
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// maxBadLineNames is the number of names under which the agent reports invalid lines in one badLineNamePeriod.
	// With a larger value, garbage on a few nodes fills the members' rows for rejected names.
	maxBadLineNames = 64

	// badLineNamePeriod matches the time after which a member may reuse an idle row. With a longer one, garbage hides
	// the names of other invalid lines for longer.
	badLineNamePeriod = 15 * time.Minute
)

// badLineNames limits the names in the reports of invalid lines, because garbage can have any number of them. The
// zero value is ready for use. It is not safe for concurrent use.
type badLineNames struct {
	isAdmitted map[string]bool
	resetAt    time.Time
}

// admit returns metric if its name is within the limit, and otherwise "".
func (b *badLineNames) admit(metric string) string {
	if now := time.Now(); !now.Before(b.resetAt) {
		b.isAdmitted = make(map[string]bool)
		b.resetAt = now.Add(badLineNamePeriod)
	}

	name := window.Metric(metric).Name()
	if b.isAdmitted[name] {
		return metric
	}
	if name == "" || len(b.isAdmitted) == maxBadLineNames {
		return ""
	}
	b.isAdmitted[strings.Clone(name)] = true // the name may be a substring of a datagram
	return metric
}
