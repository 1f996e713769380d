package raftfsm

import (
	"fmt"
	"time"
)

// A cluster keeps its id, by which clients and spools know it, when Recover or Restore
// makes it go on without a part of what it had acknowledged. What it lives through
// from there on is another history, and a member of the one before must not take part
// in it with its old log. So every history but the first has a name, which members keep
// in member.json, learn when they join, and say before any byte of Raft.

// newHistory names a history that follows another one, so that it sorts behind that,
// whatever the clock says.
func newHistory(before string) string {
	next := time.Now().UTC().Format("20060102T150405Z") + "-" + randomHex(4)
	if next <= before {
		return before + "-" + randomHex(4)
	}
	return next
}

// HistoryError says that a member belongs to another history of the cluster.
type HistoryError struct {
	Ours, Theirs string
}

func (e *HistoryError) Error() string {
	if e.Theirs < e.Ours {
		return fmt.Sprintf("raftfsm: %s of the cluster, which was recovered or restored since and is at %s now: "+
			"\"dmt salvage\" shows what that member still knows; then delete its directory and start it with --join, to get everything from the others",
			historyName(e.Theirs), historyName(e.Ours))
	}
	return fmt.Sprintf("raftfsm: %s of the cluster, this member is of %s: it was recovered or restored since", historyName(e.Theirs), historyName(e.Ours))
}

func historyName(h string) string {
	if h == "" {
		return "the first history"
	}
	return "history " + h
}
