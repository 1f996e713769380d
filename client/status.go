package client

import (
	"context"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status is the cluster as one member sees it.
type Status struct {
	ClusterID     string `json:"cluster_id"` // empty while the cluster has not formed
	History       string `json:"history"`    // begun by the last recovery or restore, named by its time; empty for the first
	ID            string `json:"id"`         // of the member that answered
	Address       string `json:"address"`
	LeaderID      string `json:"leader_id"` // empty while there is no leader
	LeaderAddress string `json:"leader_address"`
	Term          uint64 `json:"term,string"`
	AppliedIndex  uint64 `json:"applied_index,string"`
	CommitIndex   uint64 `json:"commit_index,string"`

	Clock     time.Time `json:"clock"` // log clock
	Precision int       `json:"precision"`
	Tiers     []Tier    `json:"tiers"`   // finest first
	Members   []Member  `json:"members"` // sorted by id
	Alarms    []string  `json:"alarms"`  // what an operator should look at

	// FailuresTolerated is how many more voters may fail while the cluster goes on.
	// It is -1 where that is not known, as it is without a leader.
	FailuresTolerated int `json:"failures_tolerated"`

	// AlarmDetails say what alarms are about, as far as there is more to say.
	AlarmDetails []AlarmDetail `json:"alarm_details"`

	// Warnings describe risks in the configuration of the member that answered.
	Warnings []string `json:"warnings,omitempty"`

	DataBytes int64  `json:"data_bytes,string"` // size of the database file
	HeadBytes int64  `json:"head_bytes,string"` // of the state in memory
	Version   string `json:"version"`

	// CertificateEnds is the earliest expiry in the certificate chain of the member that
	// answered; zero without TLS.
	CertificateEnds time.Time `json:"certificate_ends,omitzero"`

	Quarantines int `json:"quarantines"` // in force, releases of parts of them included

	// ClusterFormat is the format that the cluster has enabled, which all members can read.
	ClusterFormat int `json:"cluster_format"`

	// HeldBack are kinds of log entries that are not written yet, since some
	// member would stop at them.
	HeldBack []HeldBack `json:"held_back"`
	// Limits are what the leader lets clients add.
	Limits []Limit `json:"limits"`

	// LogHolds are the members for which the leader keeps its log, sorted by ID.
	LogHolds []LogHold `json:"log_holds,omitempty"`
}

// LogHold describes log entries that are kept because a member lacks them.
type LogHold struct {
	Member     string `json:"member"` // id
	Bytes      int64  `json:"bytes,string"`
	LimitBytes int64  `json:"limit_bytes,string"` // beyond this the member needs a snapshot
}

// AlarmDetail says what one of Status.Alarms is about, for people.
type AlarmDetail struct {
	Alarm string `json:"alarm"`
	Text  string `json:"text"`
}

// Limit is how many of one thing a cluster remembers, and how many it may.
type Limit struct {
	Name  string `json:"name"` // producers, metrics, nodes or series
	Used  uint64 `json:"used,string"`
	Limit uint64 `json:"limit,string"` // 0 is none
}

// HeldBack is a kind of log entry, and the members that are too old for it or have
// not said what they read.
type HeldBack struct {
	Entry   string   `json:"entry"`
	Members []string `json:"members"` // ids
}

// Tier is a bucket width with its retention, as the command line writes them;
// an empty duration keeps for ever.
type Tier struct {
	Width     string `json:"width"`
	KeepNode  string `json:"keep_node"`
	KeepFleet string `json:"keep_fleet"`
}

// Member is one member of a cluster.
type Member struct {
	ID            string        `json:"id"`
	Address       string        `json:"address"`
	Voter         bool          `json:"voter"`
	Leader        bool          `json:"leader"`
	AppliedIndex  uint64        `json:"applied_index,string"`
	Reachable     bool          `json:"reachable"` // by the leader; without it all but the first four are zero
	FreeDiskBytes int64         `json:"free_disk_bytes,string"`
	ClockSkew     time.Duration `json:"clock_skew_ns"` // its wall clock minus the median one of a quorum
	Version       string        `json:"version"`

	// Formats are the log entries and files that it reads, by name.
	Formats map[string]uint32 `json:"format_versions"`
}

// JoinRequest names a server that shall become a member.
type JoinRequest struct {
	ID        string
	Address   string
	UUID      string // of its data directory
	ClusterID string // the cluster meant; empty accepts any
	Precision int    // 0 accepts the cluster's
	Voter     bool
}

// JoinReply describes the cluster joined.
type JoinReply struct {
	ClusterID string
	Precision int
	Members   []Member
}

// Status describes the cluster as the member that answers sees it: the first one that
// New was given, or another that knows a leader where that one is silent or knows none.
func (c *Client) Status(ctx context.Context) (*Status, error) {
	r, err := ask(ctx, c, func(ctx context.Context, inUse *member) (*connect.Response[dmtv1.StatusResponse], error) {
		return c.survey(ctx, c.members.first, inUse)
	})
	if err != nil {
		return nil, err
	}
	s := &Status{
		ClusterID: r.GetClusterId(), History: r.GetHistory(), ID: r.GetId(), Address: r.GetAddress(),
		LeaderID: r.GetLeaderId(), LeaderAddress: r.GetLeaderAddress(),
		Term: r.GetTerm(), AppliedIndex: r.GetAppliedIndex(), CommitIndex: r.GetCommitIndex(),
		Clock: r.GetClock().AsTime(), Precision: int(r.GetPrecision()),
		Tiers: make([]Tier, 0, len(r.GetTiers())), Members: membersFrom(r.GetMembers()),
		Alarms:      append([]string{}, r.GetAlarms()...),
		Quarantines: int(r.GetQuarantines()),
		DataBytes:   r.GetDataBytes(), HeadBytes: r.GetHeadBytes(), Version: r.GetVersion(),
		FailuresTolerated: -1, Warnings: r.GetWarnings(), ClusterFormat: int(r.GetClusterFormat()),
	}
	if r.CertificateEnds != nil {
		s.CertificateEnds = r.GetCertificateEnds().AsTime()
	}
	if r.FailuresTolerated != nil {
		s.FailuresTolerated = int(r.GetFailuresTolerated())
	}
	for _, t := range r.GetTiers() {
		s.Tiers = append(s.Tiers, Tier{Width: t.GetWidth(), KeepNode: t.GetKeepNode(), KeepFleet: t.GetKeepFleet()})
	}
	for _, a := range r.GetAlarmDetails() {
		s.AlarmDetails = append(s.AlarmDetails, AlarmDetail{Alarm: a.GetAlarm(), Text: a.GetText()})
	}
	for _, l := range r.GetLimits() {
		s.Limits = append(s.Limits, Limit{Name: l.GetName(), Used: l.GetUsed(), Limit: l.GetLimit()})
	}
	for _, h := range r.GetLogHolds() {
		s.LogHolds = append(s.LogHolds, LogHold{Member: h.GetMember(), Bytes: h.GetBytes(), LimitBytes: h.GetLimitBytes()})
	}
	for _, h := range r.GetHeldBack() {
		s.HeldBack = append(s.HeldBack, HeldBack{Entry: h.GetEntry(), Members: h.GetMembers()})
	}
	return s, nil
}

func membersFrom(list []*dmtv1.Member) []Member {
	members := make([]Member, len(list))
	for i, m := range list {
		members[i] = Member{
			ID: m.GetId(), Address: m.GetAddress(), Voter: m.GetVoter(), Leader: m.GetLeader(),
			AppliedIndex: m.GetAppliedIndex(), Reachable: m.GetReachable(), FreeDiskBytes: m.GetFreeDiskBytes(),
			ClockSkew: time.Duration(m.GetClockSkewMs()) * time.Millisecond, Version: m.GetVersion(),
			Formats: m.GetFormatVersions(),
		}
	}
	return members
}

// Join makes a running server a member. To repeat it is harmless.
func (c *Client) Join(ctx context.Context, j JoinRequest) (*JoinReply, error) {
	if j.Precision < 0 || j.Precision > 255 {
		return nil, &RefusedError{Reason: window.ReasonRange, Field: "precision", Message: "is out of range"}
	}
	request := &dmtv1.JoinRequest{Id: j.ID, Address: j.Address, Uuid: j.UUID,
		ClusterId: j.ClusterID, Precision: uint32(j.Precision), Voter: j.Voter}
	r, err := call(ctx, c, (*member).Join, request)
	if err != nil {
		return nil, err
	}
	return &JoinReply{ClusterID: r.GetClusterId(), Precision: int(r.GetPrecision()), Members: membersFrom(r.GetMembers())}, nil
}

// Remove takes a member out of the cluster.
func (c *Client) Remove(ctx context.Context, id string) error {
	_, err := call(ctx, c, (*member).Remove, &dmtv1.RemoveRequest{Id: id})
	return err
}

// Transfer hands leadership to a member, or to one that the leader chooses when
// id is empty, and returns the id of the new leader.
func (c *Client) Transfer(ctx context.Context, id string) (string, error) {
	r, err := call(ctx, c, (*member).Transfer, &dmtv1.TransferRequest{Id: id})
	return r.GetLeaderId(), err
}
