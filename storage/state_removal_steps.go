package storage

import (
	"slices"
)

// From ClusterFormat9 on, the entry of a delete, quarantine or release only records the command. The leader
// then logs steps, each with a bounded list of metrics. A write to a metric that the steps have not reached
// makes the command reach it first. Each metric is thus changed as if the command had reached it at once.

// These estimate the memory that the removal of one metric needs until its flush has ended. Through the size
// of the head, they make a member that lags behind stop applying entries. A step recalls its metrics, but those
// of a write would be resident anyway.
const (
	stepRemovalBytes  = 4 << 10
	earlyRemovalBytes = 512
)

func (sm *stateMachine) beginSteps(run *removalRun) {
	s := &sm.appliedState
	u := unfinishedRemoval{removalCommand: run.removalCommand, endMetric: sm.catalogue.metricCount}
	s.unfinishedRemovals = append(slices.Clip(s.unfinishedRemovals), u)
	sm.currentHead.needsFlush = true

	sm.removalRuns[run.index] = run
	run.counts.awaitsSteps = true
}

// applyRemovalStep applies an entry of KindRemovalStep. The command may have ended already, because a new
// leader can repeat steps.
func (sm *stateMachine) applyRemovalStep(step *RemovalStep, index uint64) {
	at := sm.appliedState.unfinishedRemovals.ofIndex(step.Command)
	if at < 0 {
		return
	}
	sm.queueReachedMetrics(step.Command, index, stepRemovalBytes)

	list := slices.Clone(sm.appliedState.unfinishedRemovals)
	u := &list[at]
	u.remaining = step.Remaining
	if n := len(step.Metrics); n > 0 {
		u.nextMetric = max(u.nextMetric, min(step.Metrics[n-1]+1, u.endMetric))
		passed, _ := slices.BinarySearch(u.doneEarly, u.nextMetric)
		u.doneEarly = u.doneEarly[passed:]
	}

	if step.Remaining == 0 {
		sm.recordDelete(&u.removalCommand, step.StoredFrom)
		sm.removalRuns[u.index].counts.awaitsSteps = false
		delete(sm.removalRuns, u.index)
		list = slices.Delete(list, at, at+1)
	}
	sm.appliedState.unfinishedRemovals = list
	sm.currentHead.needsFlush = true
}

// removeBeforeWrite makes the unfinished commands reach the metrics that the current entry is about to write.
func (sm *stateMachine) removeBeforeWrite(index uint64) {
	if len(sm.removalInput.reachedByCommand) == 0 {
		return
	}

	list := slices.Clone(sm.appliedState.unfinishedRemovals)
	for i := range list {
		u := &list[i]
		if reached := sm.removalInput.reachedByCommand[u.index]; len(reached) > 0 {
			sm.queueReachedMetrics(u.index, index, earlyRemovalBytes)
			u.doneEarly = slices.Concat(u.doneEarly, reached)
			slices.Sort(u.doneEarly)
		}
	}
	sm.appliedState.unfinishedRemovals = list
}

// queueReachedMetrics queues the removals for the metrics that a command reaches with the current entry.
func (sm *stateMachine) queueReachedMetrics(command, index uint64, bytesEach int64) {
	var sources []*metric
	for _, number := range sm.removalInput.reachedByCommand[command] {
		sources = append(sources, sm.catalogue.metricsByNumber[number])
	}

	sm.queueRemovals(sm.removalRuns[command], sources, index)
	sm.currentHead.sizeBytes += int64(len(sources)) * bytesEach
}
