package storage

import (
	"context"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A listing must not show a delete, quarantine or release half done. It therefore waits for the commands of the
// names that it selects, or omits those names if Filter.Awaits permits that.

// AwaitFunc reports whether a listing must wait for a name. If not, the listing omits it. Many callers select more
// names than they need, and discard the others afterwards. A nil AwaitFunc accepts all names.
//
// It runs on the goroutine of the listing, maybe several times for a name. It must not block.
type AwaitFunc func(NameInRemoval) bool

// Accepts calls f, unless it is nil.
func (f AwaitFunc) Accepts(n NameInRemoval) bool { return f == nil || f(n) }

// AwaitNone is the AwaitFunc of a listing that omits every name that it would have to wait for.
func AwaitNone(NameInRemoval) bool { return false }

// NameInRemoval is a metric name with a delete, quarantine or release in progress. Its units include all that the
// name has before and after that command.
type NameInRemoval struct {
	Name  string
	Units []string // the values of window.UnitLabel
}

// removalsInProgress is RemovalsInProgress with DB.mu held.
func (ms *memoryState) removalsInProgress() namesByCommand {
	names := make(namesByCommand)
	names.addUnfinished(ms.appliedState.unfinishedRemovals)
	names.addPending(ms.catalogue, ms.flushedState.pendingRemovals)

	for _, h := range []*head{ms.frozenHead, ms.currentHead} {
		if h == nil {
			continue
		}
		for i := range h.segmentsBeforeRemovals {
			names.addPending(ms.catalogue, h.segmentsBeforeRemovals[i].removals)
		}
	}
	return names
}

// namesByCommand holds the metric names of commands, by their log index.
type namesByCommand map[uint64]string

func (n namesByCommand) addUnfinished(list unfinishedRemovalList) {
	for i := range list {
		n[list[i].index] = list[i].name()
	}
}

func (n namesByCommand) addPending(c *catalogue, list []removal) {
	for i := range list {
		if n[list[i].logIndex] != "" {
			continue
		}

		// The metric is nil if the removal has ended, and the metric was then archived.
		if m := c.metricByNumber(list[i].metric); m != nil {
			n[list[i].logIndex] = m.nameWithLabels().Name()
		}
	}
}

func (n namesByCommand) sortedNames() []string { return slices.Compact(slices.Sorted(maps.Values(n))) }

// selectNamesInProgress returns the visible names with a command in progress, among names unless that is nil.
// inProgress has the commands as of the capture of the heads.
func (v *view) selectNamesInProgress(ctx context.Context, inProgress namesByCommand, names []string) []string {
	// The file may have commands that were not yet known when the heads were captured.
	inProgress.addUnfinished(v.snapshotState.unfinishedRemovals)
	inProgress.addPending(v.catalogue, v.fileState.pendingRemovals)

	return slices.DeleteFunc(inProgress.sortedNames(), func(name string) bool {
		return names != nil && !slices.Contains(names, name) || metricVisibilityOf(ctx).hidesName(name)
	})
}

// findNeededName returns the first of some names that a listing may not omit, or "".
func (v *view) findNeededName(ctx context.Context, names []string, awaits AwaitFunc) (string, error) {
	for _, name := range names {
		described := NameInRemoval{Name: name}
		if err := v.guard(func() error { return v.addUnits(ctx, &described) }); err != nil {
			return "", err
		}
		if awaits.Accepts(described) {
			return name, nil
		}
	}
	return "", nil
}

// addUnits reads only the indexes, which also have the deleted metrics. It includes the shadows,
// whose values a release may bring back.
func (v *view) addUnits(ctx context.Context, n *NameInRemoval) error {
	for _, prefix := range []string{"", rows.ShadowMark} {
		r, err := v.readFamily(ctx, prefix+n.Name, seesAllMetrics)
		if err != nil {
			return err
		}
		if r.archived != nil {
			n.Units = append(n.Units, r.archived.Units...)
		}

		units, err := r.resident.valuePostings(window.UnitLabel, 0)
		if err != nil {
			return err
		}
		for _, p := range units {
			n.Units = append(n.Units, p.key)
		}
	}
	return nil
}
