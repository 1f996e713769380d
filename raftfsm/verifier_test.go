package raftfsm

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/storage"
)

// runVerify starts a verification and waits until all members have responded with a result.
func (c *testCluster) runVerify() Verification {
	c.t.Helper()
	id, index := c.startVerify()
	var v Verification
	eventually(c.t, 15*time.Second, func() string {
		v = c.awaitVerdict(id)
		if slices.ContainsFunc(v.Members, func(m MemberVerification) bool { return m.Phase == PhaseSilent }) {
			return fmt.Sprintf("a member is silent: %+v", v)
		}
		return ""
	})
	if v.Index != index {
		c.t.Errorf("verification at %d, want %d", v.Index, index)
	}
	return v
}

func (c *testCluster) startVerify() (id VerificationID, index uint64) {
	c.t.Helper()
	eventually(c.t, 15*time.Second, func() string {
		var err error
		if id, index, err = c.leader().running().Verify(c.t.Context()); err != nil {
			return err.Error()
		}
		return ""
	})
	return id, index
}

func (c *testCluster) awaitVerdict(id VerificationID) (v Verification) {
	c.t.Helper()
	eventually(c.t, 15*time.Second, func() string {
		var err error
		v, err = c.leader().running().Verification(c.t.Context(), id)
		if err != nil {
			return err.Error()
		}
		if v.Verdict == VerdictRunning {
			return fmt.Sprintf("still running: %+v", v)
		}
		return ""
	})
	return v
}

func TestVerify_MembersMatchUnderLoad(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 3, func(o *Options) { o.Storage.FlushEvery, o.Storage.HeadLimit = 20*time.Millisecond, 4096 })
		c.ingest(testBatch(t, 9, 1, "first", 5))
		stop := make(chan struct{})
		var load sync.WaitGroup
		defer load.Wait()
		defer close(stop)
		for lane := range byte(3) {
			load.Go(func() {
				for seq := uint64(1); ; seq++ {
					select {
					case <-stop:
						return
					default:
					}
					if _, err := c.send(testBatch(t, lane+1, seq, fmt.Sprint("node-", seq%50), 20)); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		for range 5 {
			time.Sleep(25 * time.Millisecond) // let writes and flushes proceed
			v := c.runVerify()
			if v.Verdict != VerdictVerified || len(v.Members) != 3 {
				t.Fatalf("verdict %s: %+v", v.Verdict, v.Members)
			}
			for _, m := range v.Members {
				if m.Hash == "" || m.Hash != v.Members[0].Hash || m.Index != v.Index || m.Rows == 0 || m.Records == 0 {
					t.Errorf("member %+v, want the hash of the first at %d", m, v.Index)
				}
			}
		}
	})
}

func TestVerify_ReportsUnreachableMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		c.runVerify() // all members have reported that they can read the entry
		away := c.followers()[0]
		away.stop()
		c.ingest(testBatch(t, 1, 1, "n", 5))
		id, _ := c.startVerify()
		v := c.awaitVerdict(id)
		if v.Verdict != VerdictIncomplete {
			t.Errorf("verdict %s, want incomplete", v.Verdict)
		}
		for _, m := range v.Members {
			if (m.ID == away.id) != (m.Phase == PhaseSilent) || (m.ID != away.id) != (m.Phase == PhaseDone) {
				t.Errorf("member %s is %s", m.ID, m.Phase)
			}
		}
		// After its return the member applies the entry and is verified too.
		away.start()
		eventually(t, 15*time.Second, func() string {
			v, err := c.leader().running().Verification(t.Context(), id)
			if err != nil || v.Verdict != VerdictVerified {
				return fmt.Sprintf("%+v, %v", v, err)
			}
			return ""
		})
		// A member that restarts after the entry has lost its result.
		away.stop()
		away.start()
		eventually(t, 15*time.Second, func() string {
			v, err := c.leader().running().Verification(t.Context(), id)
			if err != nil {
				return err.Error()
			}
			for _, m := range v.Members {
				if m.ID == away.id && m.Phase == PhaseSkipped && v.Verdict == VerdictIncomplete {
					return ""
				}
			}
			return fmt.Sprintf("%+v", v)
		})
		if _, err := c.leader().running().Verification(t.Context(), VerificationID{9}); !errors.Is(err, ErrUnknownVerification) {
			t.Errorf("an unknown verification = %v", err)
		}
		var notLeader NotLeaderError
		if _, _, err := c.followers()[0].running().Verify(t.Context()); !errors.As(err, &notLeader) {
			t.Errorf("Verify on a follower = %v, want a NotLeaderError", err)
		}
	})
}

// flipRows flips a bit in the first block of each table, in the file of a stopped member.
func flipRows(t testing.TB, m *testMember, tables ...string) {
	t.Helper()
	b, err := bbolt.Open(filepath.Join(m.dir, "group-0", "state.db"), 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	err = b.Update(func(tx *bbolt.Tx) error {
		for _, name := range tables {
			table := tx.Bucket([]byte(name))
			key, value := table.Cursor().First()
			bad := slices.Clone(value)
			bad[len(bad)/2] ^= 1
			if err := table.Put(slices.Clone(key), bad); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestVerify_DamageIsNamedAndRaisesAnAlarm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		bad := c.damageFollower()
		v := c.runVerify()
		if v.Verdict != VerdictDamaged {
			t.Errorf("verdict %s, want damaged", v.Verdict)
		}
		for _, m := range v.Members {
			switch {
			case m.ID != bad.id && (len(m.Damaged) > 0 || m.Differs):
				t.Errorf("member %+v has nothing wrong", m)
			case m.ID == bad.id && (len(m.Damaged) != 2 || m.Damaged[0].Table != "nodes/10s" || m.Hash != ""):
				t.Errorf("member %+v, want two corrupt blocks, the first in nodes/10s", m)
			}
		}
		alarm := func(want bool) {
			t.Helper()
			eventually(t, 15*time.Second, func() string {
				if alarms := c.leader().running().Status().Alarms; slices.Contains(alarms, alarmDamaged) != want {
					return fmt.Sprintf("alarms %v, want %s among them: %v", alarms, alarmDamaged, want)
				}
				return ""
			})
		}
		alarm(true)
		// Repair the member by rejoining with an empty directory.
		if err := c.leader().running().Remove(t.Context(), bad.id); err != nil {
			t.Fatal(err)
		}
		bad.stop()
		bad.dir = c.newDir()
		bad.start(func(o *Options) { o.BootstrapExpect = 0 })
		c.ready()
		if v := c.runVerify(); v.Verdict != VerdictVerified {
			t.Errorf("verdict %s after the member came back empty: %+v", v.Verdict, v.Members)
		}
		alarm(false)
	})
}

// If members have applied the same entries but have different content, the verification names the
// member in the minority.
func TestVerify_ReportsDifferingMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 3, nil)
		c.ingest(testBatch(t, 1, 1, "n", 5))
		bad := c.followers()[0]
		// Simulate a bug with an entry that only this member applies.
		db := bad.running().Store()
		bad.running().fsm.lock()
		index, term := db.Applied()
		b := testBatch(t, 9, 1, "n", 7)
		_, err := db.Apply(&storage.Entry{Index: index + 1, Term: term, ClockMs: db.ClockMs(), Kind: storage.KindBatches, Batches: []storage.Batch{b}})
		bad.running().fsm.unlock()
		if err != nil {
			t.Fatal(err)
		}
		c.ingest(testBatch(t, 1, 2, "n", 5)) // the faulty member skips this entry, whose index it has already used
		v := c.runVerify()
		if v.Verdict != VerdictDiffer {
			t.Errorf("verdict %s, want differ", v.Verdict)
		}
		for _, m := range v.Members {
			if m.Differs != (m.ID == bad.id) {
				t.Errorf("member %+v: differs = %v", m, m.Differs)
			}
		}
		eventually(t, 15*time.Second, func() string {
			if alarms := c.leader().running().Status().Alarms; !slices.Contains(alarms, alarmDiffer) {
				return fmt.Sprintf("alarms %v, want %s", alarms, alarmDiffer)
			}
			return ""
		})
	})
}

func TestVerification_ComputeVerdict(t *testing.T) {
	done := func(hash string) MemberVerification {
		return MemberVerification{Phase: PhaseDone, Index: 7, Hash: hash}
	}
	f := func(want Verdict, differ string, members ...MemberVerification) {
		t.Helper()
		v := Verification{Index: 7, Members: members}
		v.computeVerdict()
		got := ""
		for i, m := range v.Members {
			if m.Differs {
				got += fmt.Sprint(i)
			}
		}
		if v.Verdict != want || got != differ {
			t.Errorf("%+v: %s, %q differ, want %s, %q", members, v.Verdict, got, want, differ)
		}
	}
	f(VerdictVerified, "", done("a"), done("a"), done("a"))
	f(VerdictDiffer, "2", done("a"), done("a"), done("b"))
	f(VerdictDiffer, "01", done("a"), done("b"))
	f(VerdictDiffer, "012", done("a"), done("b"), done("c"))
	f(VerdictDiffer, "1", done("a"), done("b"), done("a"), MemberVerification{Phase: PhaseSilent})
	f(VerdictRunning, "1", done("a"), done("b"), done("a"), MemberVerification{Phase: PhaseHashing, Index: 7})
	f(VerdictRunning, "", done("a"), MemberVerification{Phase: PhaseWaiting, Index: 6})
	f(VerdictIncomplete, "", done("a"), MemberVerification{Phase: PhaseWaiting, Index: 7})
	f(VerdictIncomplete, "", done("a"), MemberVerification{Phase: PhaseDone, Index: 9, Hash: "b"})
	f(VerdictIncomplete, "", done("a"), MemberVerification{Phase: PhaseFailed, Index: 7})
	f(VerdictDamaged, "", done("a"), MemberVerification{Phase: PhaseDone, Index: 7, Damaged: make([]Damage, 1)}, MemberVerification{Phase: PhaseSilent})
}

// Concurrent calls to Verify all succeed, and a verification ends when its member stops.
func TestVerify_OneAtATimeAndEndsWithTheMember(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startInmemCluster(t, 1, nil)
		n := c.leader().running()
		for seq := range uint64(200) {
			c.ingest(testBatch(t, 1, seq+1, fmt.Sprint("node-", seq), 50))
		}
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				defer cancel()
				if _, _, err := n.Verify(ctx); err != nil {
					t.Errorf("Verify = %v", err)
				}
			})
		}
		wg.Wait()
		if _, _, err := n.Verify(t.Context()); err != nil {
			t.Fatal(err)
		}
		c.members[0].kill() // goleak checks for leftover goroutines
	})
}

// A member that has applied the entry but not yet registered the verification must not be reported
// as skipped.
func TestVerify_MemberAboutToBeginIsNotSkipped(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		n := c.followers()[0].running()
		n.fsm.lock()
		n.fsm.onVerifyEntry = func(id VerificationID, index uint64) {
			time.Sleep(time.Second)
			n.verifier.beginVerification(id, index)
		}
		n.fsm.unlock()
		if v := c.runVerify(); v.Verdict != VerdictVerified {
			t.Errorf("verdict %s, want verified: %+v", v.Verdict, v.Members)
		}
	})
}

// damageFollower restarts a follower with a corrupt block and returns it. The follower cannot repair itself.
func (c *testCluster) damageFollower() *testMember {
	c.t.Helper()
	for seq := range uint64(10) {
		c.ingest(testBatch(c.t, 1, seq+1, fmt.Sprint("node-", seq), 5))
	}
	bad := c.followers()[0]
	eventually(c.t, 10*time.Second, func() string {
		if got := countsByNode(c.t, bad.running().Store()); got["node-9"] != 5 {
			return fmt.Sprintf("%s holds %v", bad.id, got)
		}
		return ""
	})
	bad.stop()
	flipRows(c.t, bad, "nodes/10s", "catalogue/series")
	bad.start(func(o *Options) { o.Peers = struct{ Peers }{o.Peers} })
	c.ready()
	return bad
}

// wantDamageAlarm lets every member poll the latest verification, then checks the leader's alarms.
func (c *testCluster) wantDamageAlarm(want bool) {
	c.t.Helper()
	time.Sleep(2 * (healthCheckInterval + peerTimeout))
	if alarms := c.leader().running().Status().Alarms; slices.Contains(alarms, alarmDamaged) != want {
		c.t.Fatalf("alarms %v, want %s among them: %v", alarms, alarmDamaged, want)
	}
}

func TestVerifyAlarm_SurvivesVerificationWithoutTheMember(t *testing.T) {
	inBubble(t, 3, nil, func(_ *testing.T, c *testCluster) {
		bad := c.damageFollower()
		c.runVerify()
		c.wantDamageAlarm(true)
		bad.stop()
		c.startVerify()
		c.wantDamageAlarm(true)
	})
}

func TestVerifyAlarm_SurvivesLeaderChange(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		bad := c.damageFollower()
		c.runVerify()
		c.wantDamageAlarm(true)
		bad.stop()
		if err := c.leader().running().Transfer(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		c.wantDamageAlarm(true)
	})
}

func TestVerifyAlarm_EndsWithTheRepair(t *testing.T) {
	inBubble(t, 3, nil, func(t *testing.T, c *testCluster) {
		bad := c.damageFollower()
		c.runVerify()
		c.wantDamageAlarm(true)
		bad.stop()
		bad.start()
		c.wantDamageAlarm(false)
		bad.stop()
		if err := c.leader().running().Transfer(t.Context(), ""); err != nil {
			t.Fatal(err)
		}
		c.wantDamageAlarm(false)
	})
}

func TestVerifyFaults_ClearedOnlyByCheckOrRemoval(t *testing.T) {
	var faults verificationFaults
	f := func(id byte, verdict Verdict, m MemberVerification, wantFinal bool, want ...string) {
		t.Helper()
		members := []MemberVerification{{ID: "a", Phase: PhaseDone, Hash: "x"}, {ID: "b", Phase: PhaseDone, Hash: "x"}, m}
		faults.recordResults(&Verification{ID: VerificationID{id}, Verdict: verdict, Members: members})
		if got, final := faults.alarmNames(), faults.isVerificationFinished(VerificationID{id}); !slices.Equal(got, want) || final != wantFinal {
			t.Errorf("verification %d, member %s %s: alarms %v, final %v; want %v, %v", id, m.ID, m.Phase, got, final, want, wantFinal)
		}
	}
	in := func(phase Phase) MemberVerification { return MemberVerification{ID: "c", Phase: phase} }
	for alarm, faulty := range map[string]MemberVerification{
		alarmDamaged: {ID: "c", Phase: PhaseDone, Hash: "y", Damaged: make([]Damage, 1)},
		alarmDiffer:  {ID: "c", Phase: PhaseDone, Hash: "y"},
	} {
		f(1, VerdictRunning, faulty, false, alarm)
		f(1, VerdictIncomplete, in(PhaseSilent), false, alarm)
		f(2, VerdictIncomplete, in(PhaseSilent), false, alarm)
		f(3, VerdictIncomplete, in(PhaseSkipped), true, alarm)
		f(4, VerdictIncomplete, in(PhaseFailed), true, alarm)
		f(5, VerdictRunning, in(PhaseHashing), false, alarm)
		f(5, VerdictRunning, in(PhaseDone), false, alarm)
		f(5, VerdictVerified, in(PhaseDone), true)

		f(6, VerdictRunning, faulty, false, alarm)
		f(7, VerdictVerified, MemberVerification{ID: "replacement", Phase: PhaseDone}, true)
	}
}

func TestVerifyFaults_DifferenceClearedOnlyByComparison(t *testing.T) {
	var faults verificationFaults
	f := func(a, b, c MemberVerification, want ...string) {
		t.Helper()
		a.ID, b.ID, c.ID = "a", "b", "c"
		v := Verification{Members: []MemberVerification{a, b, c}}
		v.computeVerdict()
		faults.recordResults(&v)
		if !slices.Equal(faults.alarmNames(), want) {
			t.Errorf("after %+v: alarms %v, want %v", v.Members, faults.alarmNames(), want)
		}
	}
	done := func(hash string) MemberVerification { return MemberVerification{Phase: PhaseDone, Hash: hash} }
	silent, skipped := MemberVerification{Phase: PhaseSilent}, MemberVerification{Phase: PhaseSkipped}
	f(done("x"), done("x"), done("y"), alarmDiffer)
	f(silent, skipped, done("y"), alarmDiffer)
	f(silent, done("x"), done("x"))
}
