package raftfsm

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

const alarmSlowRemoval = "slow_removal"

// slowRemovalThreshold is how long a delete, quarantine or release may keep reads waiting before an alarm is
// raised. By then the first of them have timed out. A smaller value raises it for commands that fail no read.
const slowRemovalThreshold = time.Minute

// removalTracker measures how long this member has had each delete, quarantine and release in progress. It
// cannot use the log clock, which stands still without a leader. The zero value is ready for use.
type removalTracker struct {
	mu        sync.Mutex
	byCommand map[uint64]observedRemoval // by log index
}

type observedRemoval struct {
	name  string
	since time.Time
}

// observe records the result of storage.DB.RemovalsInProgress.
func (t *removalTracker) observe(names map[uint64]string) {
	t.mu.Lock()
	defer t.mu.Unlock()

	observed := make(map[uint64]observedRemoval, len(names))
	for index, name := range names {
		r, isKnown := t.byCommand[index]
		if !isKnown {
			r = observedRemoval{name, time.Now()}
		}
		observed[index] = r
	}
	t.byCommand = observed
}

// alarms returns an alarm for each slow command. Its text is the same on all members, so a status lists it once.
func (t *removalTracker) alarms() (alarms []Alarm) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, index := range slices.Sorted(maps.Keys(t.byCommand)) {
		if r := t.byCommand[index]; time.Since(r.since) > slowRemovalThreshold {
			text := fmt.Sprintf("a delete, quarantine or release of %s has kept reads of that name, and listings of all names, "+
				`waiting for over a minute: it needs a leader, and ends when "dmt status" no longer shows "removing"`, r.name)
			alarms = append(alarms, Alarm{alarmSlowRemoval, text})
		}
	}
	return alarms
}
