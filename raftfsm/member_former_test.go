package raftfsm

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/raftlog"
)

// The bounds of an empty log are 0, and a search from there down to 0 would never end.
func TestIsFormerMember_NotWithAnEmptyLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := newInmemCluster(t, 1, nil).members[0]
		n := m.start(func(o *Options) { o.Join = []string{"nobody:1"} })
		if first, last, err := raftlog.Bounds(n.logStore); first != 0 || last != 0 || err != nil {
			t.Fatalf("Bounds = %d, %d, %v, want an empty log", first, last, err)
		}

		if n.isFormerMember() {
			t.Error("isFormerMember with an empty log = true, want false")
		}
	})
}
