package rejection

import (
	"context"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
)

// maxClockRows bounds the rows of wrong clocks, which displace no other rows. More would lengthen a listing.
const maxClockRows = 1024

const clockRemedy = "the sender's clock is wrong by about the lag, so its values can land in other windows; synchronise it, for example by NTP"

// clockKey identifies a row of a wrong clock.
type clockKey struct{ name, node, reason string }

// RecordWrongClock records the stored sketches of a request whose sender's clock is ahead, or behind if
// ahead is negative.
func RecordWrongClock(ctx context.Context, ahead time.Duration, sketches []outcome.Point) {
	r := requestRejectionsFromContext(ctx)
	r.clockAhead, r.mistimedSketches = ahead, sketches
}

// addWrongClock counts a sketch from a sender with a wrong clock.
func (t *Table) addWrongClock(ahead time.Duration, p outcome.Point) {
	reason := outcome.Reason{Kind: outcome.Counted, Effect: outcome.Suspect, Code: api.ReasonClockAhead, Remedy: clockRemedy}
	if ahead < 0 {
		reason.Code = api.ReasonClockBehind
	}
	key := clockKey{strings.Clone(RowName(p.Metric.Name())), p.Node, reason.Code}
	p.Metric = truncate(p.Metric, maxTextBytes)

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.clockRows[key] == nil {
		// Any row may go, because the next batch of its node restores it.
		for other := range t.clockRows {
			if len(t.clockRows) < maxClockRows {
				break
			}
			delete(t.clockRows, other)
		}
		t.clockRows[key] = &row{reason: reason}
	}

	now := time.Now()
	p.At = now.Add(ahead).UnixNano()
	t.clockRows[key].merge(&row{points: 1, values: p.Values, example: p, lastAt: now})
}

// listWrongClocks returns the rows of wrong clocks for a name, or for all names if it is empty. The caller holds t.mu.
func (t *Table) listWrongClocks(name string) (list []*dmtv1.SenderOutcome) {
	for key, r := range t.clockRows {
		if name == "" || key.name == RowName(name) {
			list = append(list, r.toProto(key.name))
		}
	}
	return list
}
