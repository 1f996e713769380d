package raftfsm

import (
	"bytes"
	"fmt"
	"sync"

	"github.com/distributed-median-tracker/dmt/storage"
)

// alarmMissing says that batches are missing which were acknowledged: members came back
// with less than they had promised. Producers say with each batch up to where they were
// acknowledged, so that the leader hears of it also when no member is left that knows more.
const alarmMissing = "acknowledged_missing"

// maxMissing bounds for how many producers it is remembered what is missing.
const maxMissing = 1 << 16

// ackedMissing are the producers of which the leader misses batches.
type ackedMissing struct {
	mu        sync.Mutex // guards what follows
	producers map[storage.ProducerID]acknowledged
	raised    bool // and logged
}

type acknowledged struct {
	upTo   uint64
	toldMs int64 // log clock
}

// Acknowledged is called on the leader with what a producer says: all its batches up to a
// number were acknowledged. The state must hold everything that was acknowledged before
// the producer said it, as it does once a batch is settled that came with this. If batches
// are missing there, an alarm is raised until they are not.
func (n *Node) Acknowledged(id storage.ProducerID, upTo uint64) {
	missing := n.db.Unsettled(id, upTo)
	if missing == 0 {
		return // alarms finds out
	}
	f := &n.acked
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.producers == nil {
		f.producers = make(map[storage.ProducerID]acknowledged)
	}
	if _, ok := f.producers[id]; !ok && len(f.producers) >= maxMissing {
		return
	}
	f.producers[id] = acknowledged{upTo, n.db.ClockMs()}
	if !f.raised {
		f.raised = true
		n.log.Error("batches are missing that were acknowledged: members came back with less than they had", "producer", id, "missing", missing, "acknowledged", upTo)
	}
}

// missing says in words what is missing, and is empty when nothing is.
func (n *Node) missing() string {
	f := &n.acked
	f.mu.Lock()
	defer f.mu.Unlock()
	// Who has said nothing for so long may be forgotten for its age.
	old := n.db.ClockMs() - storage.SeenHorizon.Milliseconds()
	var all, most uint64
	var worst storage.ProducerID
	for id, a := range f.producers {
		missing := n.db.Unsettled(id, a.upTo)
		if missing == 0 || a.toldMs < old {
			delete(f.producers, id)
			continue
		}
		all += missing
		if missing > most || missing == most && bytes.Compare(id[:], worst[:]) < 0 {
			most, worst = missing, id
		}
	}
	if len(f.producers) == 0 {
		if f.raised {
			f.raised = false
			n.log.Info("no acknowledged batches are missing any more")
		}
		return ""
	}
	text := fmt.Sprintf("%d acknowledged batches of producer %v are missing", most, worst)
	switch others := len(f.producers) - 1; others {
	case 0:
	case 1:
		text += fmt.Sprintf(", and %d of another one", all-most)
	default:
		text += fmt.Sprintf(", and %d of %d others", all-most, others)
	}
	return text + `; a member that was stopped, or an older copy of a directory, may have them: see "dmt salvage --help"`
}
