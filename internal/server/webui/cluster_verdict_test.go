package webui

import (
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// statusOfVoters returns the status of m0. Each letter is a voter: L leads and f follows, whereas X leads and x
// follows without responding. An alarm is "name" or "name: text".
func statusOfVoters(voters string, alarms ...string) *dmtv1.StatusResponse {
	s := &dmtv1.StatusResponse{Id: "m0", WriteStop: new("")}
	for i, r := range voters {
		s.Members = append(s.Members, &dmtv1.Member{Id: fmt.Sprint("m", i), Voter: true, Leader: r == 'L' || r == 'X', Reachable: r == 'L' || r == 'f'})
	}
	for _, a := range alarms {
		name, text, _ := strings.Cut(a, ": ")
		s.Alarms = append(s.Alarms, name)
		s.AlarmDetails = append(s.AlarmDetails, &dmtv1.AlarmDetail{Alarm: name, Text: text})
	}
	return s
}

func checkVerdict(t *testing.T, got verdict, want string, wantGood bool) {
	t.Helper()
	if !strings.HasPrefix(got.Headline+" "+got.Detail, want) || got.IsGood != wantGood {
		t.Errorf("verdict = %+v, want %q, good: %t", got, want, wantGood)
	}
}

func TestJudgeCluster_SaysWhetherWritesWork(t *testing.T) {
	checkVerdict(t, judgeCluster(statusOfVoters("Lff")), "Writes work. No alarms.", true)

	f := func(s *dmtv1.StatusResponse, want string) {
		t.Helper()
		checkVerdict(t, judgeCluster(s), want, false)
	}
	f(statusOfVoters("Lfx"), "Writes work, but the cluster needs attention. No response from m2.")
	f(statusOfVoters("fXf"), "Writes fail on m0 until a leader responds. m0 reaches 2 of 3 voters")
	f(statusOfVoters("fXx"), "Writes fail on m0. m0 reaches 1 of 3 voters, and a quorum is 2. If the others are down")
	f(statusOfVoters("ffxx", "no_leader"), "Writes fail. m0 reaches 2 of 4 voters, and a quorum is 3.")
	f(statusOfVoters("", "no_leader"), "Writes fail on m0. It belongs to no cluster yet.")
	f(statusOfVoters("ff", "no_leader", "removed"), "Writes fail on m0. It was removed")
	f(statusOfVoters("Lff", "disk_full: m2 has 1 MiB"), "Writes work, but the cluster needs attention.")
	f(statusOfVoters("L", "clocks_differ"), "Writes work, but not for all values. Values wait")
	f(statusOfVoters("L", "cutoff_ahead"), "Writes work, but not for all values. A retention rule")

	s := statusOfVoters("Lff", "disk_full")
	s.WriteStop = new("disk_full")
	f(s, "Writes fail. The cause is the alarm disk_full.")

	s = statusOfVoters("L", "limit")
	f(s, "Writes work, but perhaps not for all values. A limit")
	s.Limits = []*dmtv1.Limit{{Name: "nodes", Used: 5}, {Name: "series", Used: 9, Limit: 10}}
	f(s, "Writes work, but the cluster needs attention.")
	s.Limits[1].Used++
	f(s, "Writes work, but not for all values. The limit on series is reached")

	s = statusOfVoters("L")
	s.ContinuingLoss = []string{"lat"}
	f(s, "Writes work, but not for all values. Some metrics keep losing values.")
}

func TestJudgeGateway_FollowsTheClusterThatReceivesWrites(t *testing.T) {
	f := func(c *dmtv1.ClusterStatus, alarms []string, want string, wantGood bool) {
		t.Helper()
		s := &dmtv1.StatusResponse{Alarms: alarms, Gateway: &dmtv1.GatewayStatus{Clusters: []*dmtv1.ClusterStatus{c}}}
		checkVerdict(t, judgeGateway(s), want, wantGood)
	}
	c := &dmtv1.ClusterStatus{Name: "us", State: api.ClusterOK, Status: statusOfVoters("L")}
	f(c, nil, "This gateway accepts no writes.", true)

	c.Writes = true
	f(c, nil, "Writes work. They go to cluster us.", true)
	f(c, []string{"cluster_unavailable"}, "Writes work. They go to cluster us. The problems below", false)

	c.State, c.Status = api.ClusterUnavailable, nil
	f(c, nil, "Writes through this gateway fail.", false)
	c.State = api.ClusterOutdated
	f(c, nil, "Whether writes work is unknown.", false)
}
