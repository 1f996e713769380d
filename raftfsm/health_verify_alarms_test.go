package raftfsm

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// damageFollower restarts a follower with a corrupt block and returns it.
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
	bad.start()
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

func TestVerifyFaults_ClearedOnlyByCheckOrRemoval(t *testing.T) {
	var faults verificationFaults
	f := func(id byte, verdict Verdict, m MemberVerification, wantFinal bool, want ...string) {
		t.Helper()
		faults.recordResults(&Verification{ID: VerificationID{id}, Verdict: verdict, Members: []MemberVerification{m}})
		if got, final := faults.alarmNames(), faults.isVerificationFinished(VerificationID{id}); !slices.Equal(got, want) || final != wantFinal {
			t.Errorf("verification %d, member %s %s: alarms %v, final %v; want %v, %v", id, m.ID, m.Phase, got, final, want, wantFinal)
		}
	}
	in := func(phase Phase) MemberVerification { return MemberVerification{ID: "c", Phase: phase} }
	for alarm, faulty := range map[string]MemberVerification{
		alarmDamaged: {ID: "c", Phase: PhaseDone, Damaged: make([]Damage, 1)},
		alarmDiffer:  {ID: "c", Phase: PhaseDone, Differs: true},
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
		if faults.recordResults(&v); !slices.Equal(faults.alarmNames(), want) {
			t.Errorf("after %+v: alarms %v, want %v", v.Members, faults.alarmNames(), want)
		}
	}
	done := func(hash string) MemberVerification { return MemberVerification{Phase: PhaseDone, Hash: hash} }
	silent, skipped := MemberVerification{Phase: PhaseSilent}, MemberVerification{Phase: PhaseSkipped}
	f(done("x"), done("x"), done("y"), alarmDiffer)
	f(silent, skipped, done("y"), alarmDiffer)
	f(silent, done("x"), done("x"))
}
