package webui

import (
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// verdict says whether writes work.
type verdict struct {
	Headline, Detail string // whole sentences
	IsGood           bool   // nothing needs attention
	Fails            bool   // no write succeeds
}

// judgeCluster returns the verdict on a cluster, as far as the member that gave the status can know it.
func judgeCluster(s *dmtv1.StatusResponse) verdict {
	// Such an alarm would outlast an election, so it comes first.
	if alarm := s.GetWriteStop(); alarm != "" {
		return verdict{Headline: "Writes fail.", Detail: "The cause is the alarm " + alarm + ".", Fails: true}
	}
	if respondingLeader(s) == "" {
		return judgeLeaderless(s)
	}

	if faults := listPartialFaults(s); len(faults) > 0 {
		return verdict{Headline: "Writes work, but not for all values.", Detail: strings.Join(faults, " ")}
	}

	// The alarm about a member follows only after several failed health checks.
	var down []string
	for _, m := range s.GetMembers() {
		if !m.GetReachable() {
			down = append(down, m.GetId())
		}
	}
	switch {
	case len(down) > 0:
		return verdict{Headline: "Writes work, but the cluster needs attention.", Detail: "No response from " + strings.Join(down, ", ") + "."}
	case slices.Contains(s.GetAlarms(), "limit") && len(s.GetLimits()) == 0: // a token with limits cannot see their use
		return verdict{
			Headline: "Writes work, but perhaps not for all values.",
			Detail:   "A limit is nearly or fully reached, so new series may be rejected.",
		}
	case len(s.GetAlarms()) > 0:
		return verdict{Headline: "Writes work, but the cluster needs attention."}
	}
	return verdict{Headline: "Writes work.", Detail: "No alarms.", IsGood: true}
}

// judgeLeaderless returns the verdict of a member to which no leader responds. Such a member cannot tell
// whether the voters that it misses are down, or have a leader without it.
func judgeLeaderless(s *dmtv1.StatusResponse) verdict {
	var voters, reached int
	for _, m := range s.GetMembers() {
		if m.GetVoter() {
			voters++
			if m.GetReachable() {
				reached++
			}
		}
	}
	id, quorum := s.GetId(), voters/2+1
	reach := fmt.Sprintf("%s reaches %d of %s", id, reached, countOf(voters, "voter"))

	v := verdict{Headline: "Writes fail on " + id + ".", Fails: true}
	switch {
	case slices.Contains(s.GetAlarms(), "removed"):
		v.Detail = "It was removed from the cluster."
	case voters == 0:
		v.Detail = "It belongs to no cluster yet."
	case reached >= quorum:
		v.Headline = "Writes fail on " + id + " until a leader responds."
		v.Detail = reach + ", which are enough to elect one."
	case voters-reached >= quorum:
		v.Detail = fmt.Sprintf("%s, and a quorum is %d. If the others are down, writes fail everywhere. "+
			"If %s is only cut off from them, they may still accept writes.", reach, quorum, id)
	default:
		v.Headline = "Writes fail."
		v.Detail = fmt.Sprintf("%s, and a quorum is %d.", reach, quorum)
	}
	return v
}

// listPartialFaults returns a sentence for each reason why a cluster with a leader rejects or loses some values.
func listPartialFaults(s *dmtv1.StatusResponse) (faults []string) {
	for _, l := range s.GetLimits() {
		if l.GetLimit() > 0 && l.GetUsed() >= l.GetLimit() {
			faults = append(faults, "The limit on "+l.GetName()+" is reached, so new ones may be rejected.")
		}
	}
	if slices.Contains(s.GetAlarms(), "clocks_differ") {
		faults = append(faults, "Values wait on a node whose clock differs from the cluster's.")
	}
	if slices.Contains(s.GetAlarms(), "cutoff_ahead") {
		faults = append(faults, "A retention rule rejects the current values of its names.")
	}
	if len(s.GetContinuingLoss()) > 0 {
		faults = append(faults, "Some metrics keep losing values.")
	}
	return faults
}

// judgeRemoteCluster returns the verdict on a cluster of a gateway.
func judgeRemoteCluster(c *dmtv1.ClusterStatus) verdict {
	const unknown = "Whether its writes work is unknown."
	switch {
	case c.GetState() == api.ClusterDenied:
		return verdict{Headline: unknown, Detail: "It rejects your token."}
	case c.GetStatus() == nil && c.GetState() == api.ClusterUnavailable:
		return verdict{Headline: "The gateway cannot reach it.", Detail: "If it still runs, it may accept writes from others.", Fails: true}
	case c.GetStatus() == nil:
		return verdict{Headline: unknown, Detail: "It is " + c.GetState() + "."}
	}

	v := judgeCluster(c.GetStatus())
	if v.IsGood && c.GetState() != api.ClusterOK {
		return verdict{Headline: "Writes work, but the cluster needs attention.", Detail: "Its state is " + c.GetState() + "."}
	}
	return v
}

// judgeGateway returns the verdict on the writes through a gateway. It is good only if nothing on the page is bad.
func judgeGateway(s *dmtv1.StatusResponse) verdict {
	clusters := s.GetGateway().GetClusters()
	if len(clusters) == 0 {
		return verdict{Headline: "Whether writes work is unknown.", Detail: "A cluster rejects your token."}
	}

	v := verdict{Headline: "This gateway accepts no writes.", Detail: "It runs without --write-to.", IsGood: true}
	if i := slices.IndexFunc(clusters, (*dmtv1.ClusterStatus).GetWrites); i >= 0 {
		v = judgeRemoteCluster(clusters[i])
		v.Detail = "They go to cluster " + clusters[i].GetName() + "."
		switch {
		case v.Fails:
			v.Headline = "Writes through this gateway fail."
		case clusters[i].GetStatus() == nil:
			v.Headline = "Whether writes work is unknown."
		}
	}

	if v.IsGood && len(s.GetAlarms())+len(s.GetContinuingLoss()) > 0 {
		v.IsGood = false
		v.Detail += " The problems below need attention."
	}
	return v
}
