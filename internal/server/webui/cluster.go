package webui

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/render/display/senderview"
)

// healthView is the template data for the problems of the cluster.
type healthView struct {
	Alarms  []string // active alarms, each with its details
	Losing  string   // metric names with continuing loss
	Summary string   // the members and their leader, or the clusters of a gateway, in a few words
}

// clusterView is the template data for the page of the members.
type clusterView struct {
	layoutView
	healthView
	Verdict           verdict
	Clusters          []clusterVerdict // only on a gateway
	Warnings          []string
	Members           []memberRow
	FailuresTolerated int // number of voter failures that the cluster tolerates; -1 if unknown
}

type clusterVerdict struct {
	Name string
	verdict
}

type memberRow struct {
	ID, Address, Role, Version, Applied, FreeDisk, Skew string
	Bad                                                 bool
}

// clusterPage says whether writes work, and lists the alarms and the members. It works without a leader.
func (ui *UI) clusterPage(ctx context.Context, _ url.Values) (*renderedPage, error) {
	status, err := ui.Status(ctx)
	if err != nil {
		return nil, err
	}
	v := clusterView{layoutView: ui.newLayout("Cluster"), healthView: ui.newHealthView(status), Warnings: status.GetWarnings()}

	if ui.IsGateway {
		v.Verdict = judgeGateway(status)
	} else {
		v.Verdict = judgeCluster(status)
		v.Members = memberRows("", status)
	}
	for _, c := range status.GetGateway().GetClusters() {
		v.Clusters = append(v.Clusters, clusterVerdict{c.GetName(), judgeRemoteCluster(c)})
		v.Members = append(v.Members, memberRows(c.GetName()+"/", c.GetStatus())...)
		if c.GetStatus() == nil {
			address := strings.Join(c.GetAddresses(), ", ")
			v.Members = append(v.Members, memberRow{c.GetName(), address, c.GetState(), "-", "-", "-", "-", true})
		}
	}

	v.FailuresTolerated = -1
	if n := status.FailuresTolerated; n != nil && !v.Verdict.Fails {
		v.FailuresTolerated = int(*n)
	}
	return renderTemplate(http.StatusOK, "cluster.html", v)
}

func (ui *UI) newHealthView(status *dmtv1.StatusResponse) healthView {
	v := healthView{Alarms: alarmLines(status), Losing: senderview.LosingNames(status.GetContinuingLoss())}

	members := countOf(len(status.GetMembers()), "member")
	switch leader := respondingLeader(status); {
	case ui.IsGateway:
		v.Summary = "Gateway to " + countOf(len(ui.ClusterNames), "cluster")
	case leader == "":
		v.Summary = members + ", no leader"
	default:
		v.Summary = members + ", leader " + leader
	}
	return v
}

// respondingLeader returns the ID of the leader, or "" if there is none or it does not respond. A follower
// names a dead leader until its election timeout.
func respondingLeader(status *dmtv1.StatusResponse) string {
	for _, m := range status.GetMembers() {
		if m.GetLeader() && m.GetReachable() {
			return m.GetId()
		}
	}
	return ""
}

// countOf formats n followed by a noun, which gets a plural "s" unless n is 1.
func countOf(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return strconv.Itoa(n) + " " + noun
}

// alarmLines returns one line for each detail of each alarm. An alarm without details gets a line
// with just its name.
func alarmLines(s *dmtv1.StatusResponse) []string {
	var lines []string
	for _, name := range s.GetAlarms() {
		before := len(lines)
		for _, d := range s.GetAlarmDetails() {
			if d.GetAlarm() == name {
				lines = append(lines, name+": "+d.GetText())
			}
		}
		if len(lines) == before {
			lines = append(lines, name)
		}
	}
	return lines
}

func memberRows(prefix string, status *dmtv1.StatusResponse) (rows []memberRow) {
	hasLeader := respondingLeader(status) != ""
	for _, m := range status.GetMembers() {
		line := newMemberRow(m)
		line.ID = prefix + line.ID
		if !hasLeader {
			line.Skew = "-" // clock skew is unknown, because only a leader measures it
		}
		rows = append(rows, line)
	}
	return rows
}

func newMemberRow(m *dmtv1.Member) memberRow {
	line := memberRow{
		ID:       m.GetId(),
		Address:  m.GetAddress(),
		Role:     "voter",
		Version:  m.GetVersion(),
		Applied:  strconv.FormatUint(m.GetAppliedIndex(), 10),
		FreeDisk: fmt.Sprintf("%.1f GiB", float64(m.GetFreeDiskBytes())/(1<<30)),
		Skew:     (time.Duration(m.GetClockSkewMs()) * time.Millisecond).String(),
	}
	if m.GetFreeDiskBytes() < 0 {
		line.FreeDisk = "-"
	}

	switch {
	case !m.GetReachable():
		line.Role, line.Bad = "not reachable", true
		line.Applied, line.FreeDisk, line.Skew = "-", "-", "-"
	case m.GetLeader():
		line.Role = "leader"
	case !m.GetVoter():
		line.Role = "catching up"
	}
	return line
}
