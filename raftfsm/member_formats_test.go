package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/codec"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A kind without a row would be written for members that stop at it.
func TestGate_HasEveryKindSinceTheFirstRelease(t *testing.T) {
	for kind := range 256 {
		_, err := decodeEntry(rawEntry(byte(kind), make([]byte, 64)))
		known := err == nil || !strings.Contains(err.Error(), "is unknown")
		if _, gated := gatedKinds[byte(kind)]; gated != (known && kind > codec.KindSums) {
			t.Errorf("kind %d: known %v, gated %v", kind, known, gated)
		}
	}
}

func coarseEntry(clockMs int64) []byte {
	return codec.EncodeCoarse(clockMs, []storage.Coarse{{Width: 60, Span: window.Span{From: 0, To: 60}}})
}

func TestGate_OldMemberIsNamedAndNothingIsWritten(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newInmemCluster(t, 3, nil)
		firstRelease := func(o *Options) { o.formats, o.Version = map[string]uint32{"state_file": 1}, "0.9" }
		old := c.members[0] // which founds the cluster
		old.start(firstRelease)
		c.members[1].start()
		c.members[2].start()
		c.ready()
		if leader := c.leader(); leader == old {
			if err := leader.running().Transfer(t.Context(), "b"); err != nil {
				t.Fatal(err)
			}
		}
		leader := c.leader().running()
		var format *FormatError
		eventually(t, 10*time.Second, func() string {
			before := leader.Status().LastIndex
			err := leader.command(t.Context(), codec.KindCoarse, coarseEntry)
			if !errors.As(err, &format) {
				t.Fatalf("an entry that %q does not read: %v, want a FormatError", old.id, err)
			}
			if format.Silent {
				return err.Error() // its heartbeat was not asked for yet
			}
			if after := leader.Status().LastIndex; after != before && format == nil {
				t.Errorf("the log grew from %d to %d", before, after)
			}
			return ""
		})
		if format.Member != "a" || format.Entry != "coarse" || format.Version != "0.9" {
			t.Errorf("error = %+v, want it to name member a, coarse and 0.9", format)
		}
		st := leader.Status()
		if !slices.ContainsFunc(st.HeldBack, func(h HeldBack) bool { return h.Entry == "coarse" && slices.Equal(h.Members, []string{"a"}) }) {
			t.Errorf("status: held back %v, want coarse by a", st.HeldBack)
		}
		if !slices.Contains(st.Alarms, "old_member") {
			t.Errorf("status: alarms %v, want old_member", st.Alarms)
		}
		if leader.SharesRequests() {
			t.Error("requests are counted where an old member does not look for them")
		}
		if err := leader.AcceptClock(t.Context()); err != nil {
			t.Errorf("an entry of the first release: %v", err)
		}

		old.stop()
		old.start()
		eventually(t, 10*time.Second, func() string {
			if err := c.leader().running().command(t.Context(), codec.KindCoarse, coarseEntry); err != nil {
				return err.Error()
			}
			return ""
		})
		if !c.leader().running().SharesRequests() {
			t.Error("after the update: requests with an id are producers of their own still")
		}
		if st := c.leader().running().Status(); len(st.HeldBack) != 0 || slices.Contains(st.Alarms, "old_member") {
			t.Errorf("after the update: held back %v, alarms %v", st.HeldBack, st.Alarms)
		}

		newcomer := c.add("d").start(joins(c.leader()), firstRelease)
		eventually(t, 10*time.Second, func() string {
			if waits := newcomer.Status().WaitingFor; !strings.Contains(waits, `too old for them (version "0.9"): update it first`) {
				return "an old server that would join is " + waits
			}
			return ""
		})
		if n := len(c.leader().running().Status().Members); n != 3 {
			t.Errorf("%d members with an old server that would join, want 3", n)
		}
	})
}

// firstReleasePeers are servers of the first release that wait for a cluster.
type firstReleasePeers struct{ Peers }

func (firstReleasePeers) Hello(_ context.Context, addr string, _ Hello) (Hello, error) {
	return Hello{UUID: strings.Repeat("0", 32), Address: addr, Empty: true}, nil
}

func TestGate_OldServerThatSomebodyNames(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, func(o *Options) { o.Peers = firstReleasePeers{o.Peers} })
		_, err := c.leader().running().HandleJoin(t.Context(), Join{ID: "old", UUID: strings.Repeat("0", 32), Address: "old:1"})
		if !errors.As(err, new(*FormatError)) {
			t.Errorf("a server of the first release joins: %v, want a FormatError", err)
		}
	})
}

// A member that is down is no obstacle to a new leader, which knew it before. One that
// nobody has heard of is for what was never written.
func TestGate_MembersThatAreDown(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		for _, m := range c.members {
			eventually(t, 10*time.Second, func() string {
				for _, s := range m.running().servers() {
					if _, _, known := m.running().formatsOf(s.ID); !known {
						return fmt.Sprintf("%s knows nothing of %s", m.id, s.ID)
					}
				}
				return ""
			})
		}
		c.leader().kill()
		marked := func(value string) error {
			_, err := c.leader().running().IngestMarked(t.Context(), []storage.Marked{{Marks: []storage.Mark{{Value: []byte(value)}}}})
			return err
		}
		if err := marked("a"); err != nil {
			t.Errorf("with the old leader down: %v", err)
		}
		for _, m := range c.members {
			if m.running() != nil {
				m.stop()
				m.start()
			}
		}
		var format *FormatError
		eventually(t, 10*time.Second, func() string {
			if err := marked("b"); err != nil {
				return fmt.Sprintf("with a member down that was never heard: %v", err)
			}
			leader := c.leader().running()
			if err := leader.command(t.Context(), codec.KindCoarse, coarseEntry); !errors.As(err, &format) || !format.Silent {
				return fmt.Sprintf("what was never written, with a member down that was never heard: %v, want a FormatError", err)
			}
			if held := leader.Status().HeldBack; slices.ContainsFunc(held, func(h HeldBack) bool { return h.Entry == "marked" }) {
				return fmt.Sprintf("held back: %v, want no marked", held)
			}
			return ""
		})
	})
}
