package receiver

import (
	"context"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// --merge-labels and --ignore-metrics are the remedies for a full limit. The series that they replace
// would still count for an hour, and so block their own successors. A member that becomes the leader
// during the alarm therefore ends them, as a stale marker would. That removes no values, and a series
// that gets another value is live again.

const (
	// maxRetiredPerEntry bounds the series that one log entry ends, and so the entry to 9 MiB for the
	// longest names. With fewer, ending a large explosion takes longer.
	maxRetiredPerEntry = 2048

	// retirementWait is how long an import waits for the leader to end series. With a shorter wait,
	// more first points are rejected. A longer one delays the imports of all senders.
	retirementWait = time.Second

	retirementPollInterval  = 10 * time.Millisecond
	retirementRetryInterval = time.Second
)

// hasImportRules reports whether this member merges labels or ignores names.
func (rc *Receiver) hasImportRules() bool { return len(rc.MergeRules) > 0 || !rc.IgnoreRules.IsEmpty() }

// runRetirementLoop calls retireSeries each time that this member becomes the leader, until ctx ends.
func (rc *Receiver) runRetirementLoop(ctx context.Context) {
	for {
		leader := rc.Forwarder.Leader()

		var retry <-chan time.Time
		if leader.ID == rc.Node.ID() {
			if err := rc.retireSeries(ctx); err != nil && ctx.Err() == nil {
				rc.Errors.Log.Debug("merged and ignored series not ended, will retry", "error", err)
				retry = time.After(retirementRetryInterval)
			}
			rc.retiredUnder.Store(leader)
		}

		select {
		case <-retry:
		case <-leader.Changed.Done():
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// awaitRetirement waits up to retirementWait for a new leader's call of retireSeries.
func (rc *Receiver) awaitRetirement(ctx context.Context) {
	if !rc.hasImportRules() {
		return
	}

	for range retirementWait / retirementPollInterval {
		if rc.retiredUnder.Load() == rc.Forwarder.Leader() || ctx.Err() != nil {
			return
		}
		time.Sleep(retirementPollInterval)
	}
}

// retireSeries ends the series that imports no longer write, if a limit is nearly reached.
func (rc *Receiver) retireSeries(ctx context.Context) error {
	if err := rc.Node.WaitLeading(ctx); err != nil {
		return err
	}

	store := rc.Node.Store()
	if !rc.Limiter.HasAlarm(store) {
		return nil
	}

	hasRule := func(name string) bool { return rc.IgnoreRules.Match(name) || len(rc.MergeRules.LabelsOf(name)) > 0 }
	var ends []storage.SeriesReport
	for _, m := range store.Shares().OpenMetrics(hasRule) {
		if !rc.IgnoreRules.Match(m.Name()) && !hasMergedLabel(m, rc.MergeRules) {
			continue
		}

		for _, s := range store.Shares().OpenSeries(m, math.MaxInt) {
			ends = append(ends, storage.SeriesReport{Metric: string(m), Node: s.Node, At: s.Last, Ended: true})
			if len(ends) < maxRetiredPerEntry {
				continue
			}
			if err := rc.commitEnds(ctx, ends); err != nil {
				return err
			}
			ends = nil
		}
	}
	return rc.commitEnds(ctx, ends)
}

func (rc *Receiver) commitEnds(ctx context.Context, ends []storage.SeriesReport) error {
	ends = rc.Node.Store().NeededReports(ends)
	if len(ends) == 0 {
		return nil
	}

	_, err := rc.Node.IngestMarked(ctx, []storage.Marked{{Reports: ends}})
	return err
}

func hasMergedLabel(m window.Metric, rules intake.MergeRules) bool {
	merged := rules.LabelsOf(m.Name())
	return slices.ContainsFunc(m.Labels(), func(l window.Label) bool {
		return slices.Contains(merged, strings.TrimPrefix(l.Name, window.ResourcePrefix))
	})
}
