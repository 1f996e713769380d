package raftfsm

import (
	"fmt"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/roster"
)

// Recover and Restore may discard acknowledged writes, but keep the cluster ID, which clients and
// spools depend on. A member from before the recovery must not rejoin with its old log, so each
// recovery starts a new epoch ("history" in exported names and messages). Members store the epoch
// in member.json, learn it when they join, and compare it in every handshake. The first epoch is
// the empty string.

// newEpoch returns the name of a new epoch. The name sorts after the previous epoch's name, even if
// the wall clock is wrong.
func newEpoch(previous string) string {
	next := time.Now().UTC().Format("20060102T150405Z") + "-" + roster.RandomHex(4)
	if next <= previous {
		return previous + "-" + roster.RandomHex(4)
	}
	return next
}

// HistoryError reports that a member belongs to a different epoch of the cluster.
type HistoryError struct {
	Ours, Theirs string
}

func (e *HistoryError) Error() string {
	if e.Theirs < e.Ours {
		return fmt.Sprintf("raftfsm: a member belongs to %s of the cluster, which was recovered or restored since and is at %s now: "+
			"\"dmt salvage\" lists the writes that only that member has; then delete its directory and start it with --join, to copy the data from the other members",
			describeEpoch(e.Theirs), describeEpoch(e.Ours))
	}
	return fmt.Sprintf("raftfsm: the peer belongs to %s of the cluster, but this member belongs to %s: the cluster was recovered or restored since", describeEpoch(e.Theirs), describeEpoch(e.Ours))
}

func describeEpoch(h string) string {
	if h == "" {
		return "the first history"
	}
	return "history " + h
}
