package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// alarmSummary lists a member's alarms, each followed by the first word of its texts, which is a
// member ID.
func alarmSummary(m *testMember) string {
	s := m.running().Status()
	var list []string
	for _, name := range s.Alarms {
		for _, a := range s.AlarmDetails {
			if a.Name == name {
				role, _, _ := strings.Cut(a.Text, " ")
				name += " " + role
			}
		}
		list = append(list, name)
	}
	return strings.Join(list, ", ")
}

// awaitVoter waits until the leader reports the given alarms and failure tolerance, and the given
// reachability of a member.
func (c *testCluster) awaitVoter(about *testMember, alarms string, tolerated int, reachable bool) {
	c.t.Helper()
	eventually(c.t, 20*time.Second, func() string {
		s := c.leader().running().Status()
		i := slices.IndexFunc(s.Members, func(m Member) bool { return m.ID == about.id })
		if got := alarmSummary(c.leader()); i < 0 || got != alarms || s.FailuresTolerated != tolerated || s.Members[i].Reachable != reachable {
			return fmt.Sprintf("alarms %q, %d failures tolerated, members %+v; want %q, %d, and that %s is reachable: %v",
				got, s.FailuresTolerated, s.Members, alarms, tolerated, about.id, reachable)
		}
		return ""
	})
}

func TestVoters_NewLeaderToleratesOneMissedCheck(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		old := c.leader()
		c.awaitVoter(old, "", 1, true)
		old.kill()
		next := c.leader()
		time.Sleep(healthCheckInterval / 4)
		if got := alarmSummary(next); got != "" {
			t.Errorf("alarms after the first health check: %q, want none", got)
		}
		c.awaitVoter(old, "unreachable "+old.id, 0, false)
	})
}

func TestVoters_OneIsDown(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		down := c.followers()[0]
		c.awaitVoter(down, "", 1, true)
		if s := down.running().Status(); s.FailuresTolerated != -1 || len(s.Alarms) != 0 {
			t.Errorf("a follower reports that %d failures are tolerated, alarms %v; want -1, none", s.FailuresTolerated, s.Alarms)
		}
		down.kill()
		began := time.Now()
		c.awaitVoter(down, "unreachable "+down.id, 0, false)
		if took := time.Since(began); took > 3*healthCheckInterval {
			t.Errorf("the alarm was raised after %v", took)
		}
		down.start()
		c.awaitVoter(down, "", 1, true)

		// With two members down, the last one explains why there is no leader.
		last := c.leader()
		for _, m := range c.followers() {
			m.kill()
		}
		eventually(t, 20*time.Second, func() string {
			s := last.running().Status()
			for _, a := range s.AlarmDetails {
				if a.Name == "no_leader" && strings.Contains(a.Text, "reaches 1 of 3 voters") && s.FailuresTolerated == -1 {
					return ""
				}
			}
			return fmt.Sprintf("alarms without a quorum: %+v", s.AlarmDetails)
		})
	})
}

// A member that lost its disk responds under its old ID, but counts as failed until it is removed.
func TestVoters_OneLostItsDisk(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 1))
		lost := c.followers()[0]
		lost.kill()
		if err := os.RemoveAll(lost.dir); err != nil {
			t.Fatal(err)
		}
		if err := os.Mkdir(lost.dir, 0o700); err != nil {
			t.Fatal(err)
		}
		lost.start()
		c.awaitVoter(lost, "wrong_directory "+lost.id, 0, false)
		eventually(t, 10*time.Second, func() string {
			for _, a := range lost.running().Status().AlarmDetails {
				if a.Name == "no_leader" && strings.Contains(a.Text, "remove it first") {
					return ""
				}
			}
			return fmt.Sprintf("alarms of the empty member itself: %+v", lost.running().Status().AlarmDetails)
		})
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		id, _, err := c.leader().running().Verify(ctx)
		switch unheard := new(FormatError); {
		case errors.As(err, &unheard) && unheard.Member == lost.id:
			// On a busy machine a new leader may have been elected, which has no report from the
			// lost member.
		case err != nil:
			t.Fatal(err)
		default:
			eventually(t, 10*time.Second, func() string {
				v, err := c.leader().running().Verification(ctx, id)
				if err != nil || v.Verdict != VerdictIncomplete {
					return fmt.Sprintf("a verification beside it: %+v, %v; want incomplete", v, err)
				}
				return ""
			})
		}
		if err := c.leader().running().Remove(ctx, lost.id); err != nil {
			t.Fatal(err)
		}
		c.awaitVoter(lost, "", 1, true)
		c.awaitCounts(map[string]uint64{"n": 1})
	})
}

// A member that responds but receives no entries raises the alarm "behind". A member under load
// does not, however many entries it has yet to apply.
func TestVoters_LagIsMeasuredInTime(t *testing.T) {
	testenv.Long(t)
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		leader := c.leader()
		for seq := uint64(1); seq <= 500; seq++ {
			c.ingest(testBatch(t, 1, seq, "n", 1))
			if a := alarmSummary(leader); a != "" {
				t.Fatalf("under load, after %d batches: %s", seq, a)
			}
			time.Sleep(maxApplyLag / 250)
		}
		cut := c.followers()[0]
		for _, m := range c.members {
			if m != cut {
				m.mem.Disconnect(raft.ServerAddress(cut.addr))
				cut.mem.Disconnect(raft.ServerAddress(m.addr))
			}
		}
		time.Sleep(maxApplyLag - healthCheckInterval)
		if a := alarmSummary(leader); a != "" {
			t.Errorf("cut off for less than %v: %s", maxApplyLag, a)
		}
		time.Sleep(tickInterval + 2*healthCheckInterval)
		if a, s := alarmSummary(leader), leader.running().Status(); a != "behind "+cut.id || s.FailuresTolerated != 0 {
			t.Errorf("cut off for longer: alarms %q, %d failures tolerated; want behind, 0", a, s.FailuresTolerated)
		}
		c.connectInmem()
		c.awaitVoter(cut, "", 1, true)
	})
}

// Skew compares wall clocks, not the log clock. So neither an idle cluster nor a partitioned member
// raises the alarm.
func TestClockSkew_NoAlarmWhenIdleOrPartitioned(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, func(o *Options) {
			if o.ID == "b" {
				o.Now = func() time.Time { return time.Now().Add(3 * time.Second) }
			}
		})
		want := map[string]int64{"b": 3000}
		for range 20 {
			time.Sleep(1300 * time.Millisecond)
			for _, m := range c.leader().running().Members() {
				if !m.ClockKnown || m.ClockSkewMs != want[m.ID] {
					t.Errorf("the clock of %s is off by %d ms, known: %v; want %d", m.ID, m.ClockSkewMs, m.ClockKnown, want[m.ID])
				}
			}
		}
		cut := c.followers()[0]
		c.partition(cut)
		time.Sleep(2 * time.Minute)
		s := cut.running().Status()
		if slices.Contains(s.Alarms, "clock_skew") || !slices.Contains(s.Alarms, "no_leader") {
			t.Errorf("alarms of a member that is cut off: %v", s.Alarms)
		}
		c.heal()
		for range 20 {
			time.Sleep(time.Second)
			for _, m := range c.members {
				if a := m.running().Status().Alarms; slices.Contains(a, "clock_skew") {
					t.Errorf("alarms of %s after the partition: %v", m.id, a)
				}
			}
		}
	})
}
