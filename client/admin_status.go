package client

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Status is the state of the cluster as seen by one member.
type Status struct {
	ClusterID     string `json:"cluster_id"` // empty until the cluster is bootstrapped
	History       string `json:"history"`    // cluster epoch: time of the last recovery or restore, or empty
	ID            string `json:"id"`         // ID of the responding member
	Address       string `json:"address"`
	LeaderID      string `json:"leader_id"` // empty while there is no leader
	LeaderAddress string `json:"leader_address"`
	Term          uint64 `json:"term,string"`
	AppliedIndex  uint64 `json:"applied_index,string"`
	CommitIndex   uint64 `json:"commit_index,string"`

	Clock     time.Time `json:"clock"` // log clock
	Precision int       `json:"precision"`
	Tiers     []Tier    `json:"tiers"`   // finest first
	Members   []Member  `json:"members"` // sorted by ID
	Alarms    []string  `json:"alarms"`  // names of the active alarms

	// FailuresTolerated is the number of further voters that may fail without loss of the quorum.
	// It is -1 if unknown, for example without a leader.
	FailuresTolerated int `json:"failures_tolerated"`

	// AlarmDetails has explanations for some of the Alarms.
	AlarmDetails []AlarmDetail `json:"alarm_details"`

	// Warnings describe risks in the configuration of the responding member.
	Warnings []string `json:"warnings,omitempty"`

	// ContinuingLoss lists the metric names that keep losing values, as far as the caller may read
	// them. The empty name is as in SenderOutcome.
	ContinuingLoss []string `json:"continuing_loss,omitempty"`

	DataBytes int64  `json:"data_bytes,string"` // size of the state file
	HeadBytes int64  `json:"head_bytes,string"` // size of the applied data not yet flushed
	Version   string `json:"version"`

	// ReusableBytes is the part of DataBytes that is free pages. New values use them before the file grows.
	ReusableBytes int64 `json:"reusable_bytes,string"`

	// CertificateEnds is the earliest expiry in the certificate chain of the responding member. It
	// is zero without TLS.
	CertificateEnds time.Time `json:"certificate_ends,omitzero"`

	// number of quarantine rules in force; a partial release is a rule too
	Quarantines int `json:"quarantines"`

	// PendingRemovals is the number of label sets that deletes, quarantines and releases have yet to change
	// on the responding member. Queries of their names wait.
	PendingRemovals uint64 `json:"pending_removals,omitzero"`

	// ClusterFormat is the format that the cluster has enabled, which all members can read.
	ClusterFormat int `json:"cluster_format"`

	// HeldBack lists the kinds of log entry that are disabled because some member does not support
	// them.
	HeldBack []HeldBack `json:"held_back"`
	// Limits lists the cardinality limits that the leader enforces.
	Limits []Limit `json:"limits"`

	// LogHolds lists the lagging members for which the leader retains log entries, sorted by ID.
	LogHolds []LogHold `json:"log_holds,omitempty"`

	// Clusters lists the clusters of a gateway, and is nil for a member. On a gateway, ID is "gateway",
	// and the cluster ID, leader, clock, precision and tiers are those of the cluster that receives its writes.
	Clusters []ClusterStatus `json:"clusters,omitempty"`
}

// LogHold describes log entries that are kept because a member lacks them.
type LogHold struct {
	Member string `json:"member"` // ID of the lagging member
	Bytes  int64  `json:"bytes,string"`
	// above this size the entries are deleted, and the member needs a snapshot
	LimitBytes int64 `json:"limit_bytes,string"`
}

// AlarmDetail is the human-readable explanation of an entry of Status.Alarms.
type AlarmDetail struct {
	Alarm string `json:"alarm"`
	Text  string `json:"text"`
}

// Limit is a cardinality limit of the cluster and its current usage.
type Limit struct {
	Name  string `json:"name"` // the limited resource, such as producers, metrics, nodes or series
	Used  uint64 `json:"used,string"`
	Limit uint64 `json:"limit,string"` // 0 means unlimited
}

// HeldBack describes a kind of log entry that the cluster cannot use yet. It lists the members that
// lack support for it, or have not reported their formats.
type HeldBack struct {
	Entry   string   `json:"entry"`
	Members []string `json:"members"` // member IDs
}

// Tier is a bucket width and its retention, in the syntax of the command line. An empty duration
// means unlimited retention.
type Tier struct {
	Width     string `json:"width"`
	KeepNode  string `json:"keep_node"`
	KeepFleet string `json:"keep_fleet"`
}

// Member is one member of a cluster.
type Member struct {
	ID           string `json:"id"`
	Address      string `json:"address"`
	Voter        bool   `json:"voter"`
	Leader       bool   `json:"leader"`
	AppliedIndex uint64 `json:"applied_index,string"`
	// Reachable reports whether the leader can reach the member. If it cannot, only ID, Address,
	// Voter and Leader are set.
	Reachable     bool          `json:"reachable"`
	FreeDiskBytes int64         `json:"free_disk_bytes,string"`
	ClockSkew     time.Duration `json:"clock_skew_ns"` // the member's wall clock minus the median clock of a quorum
	Version       string        `json:"version"`

	// Formats maps the name of each kind of log entry and file to the version that the member
	// supports.
	Formats map[string]uint32 `json:"format_versions"`
}

// JoinRequest identifies a server to add to the cluster.
type JoinRequest struct {
	ID        string
	Address   string
	UUID      string // identity of the server's data directory
	ClusterID string // expected cluster ID; empty accepts any cluster
	Precision int    // expected precision; 0 accepts any
	Voter     bool
}

// JoinReply describes the cluster that a server has joined.
type JoinReply struct {
	ClusterID string
	Precision int
	Members   []Member
}

// Status returns the state of the cluster as seen by the first member passed to New. If that member
// does not respond or knows no leader, Status prefers the response of another member that knows the
// leader. It asks only the addresses passed to New, so a client with one address can check the health
// of that member.
func (c *Client) Status(ctx context.Context) (*Status, error) {
	r, err := internalClient{c}.Status(ctx)
	if err != nil {
		return nil, err
	}
	return statusFromProto(r), nil
}

func (c internalClient) Status(ctx context.Context) (*dmtv1.StatusResponse, error) {
	first := c.conn.members.firstConfigured
	return callUnaryFunc(ctx, c.Client, func(ctx context.Context, _ *member) (*dmtv1.StatusResponse, error) {
		return c.conn.fetchStatusFromAnyMember(ctx, first, first, api.ContactAll)
	})
}

// WriteStatus is like Status, but it fails over to learned members as writes do, and a gateway lists
// only the cluster that receives its writes. It suits programs that only write, and should not wait for
// other clusters. While that cluster does not respond, WriteStatus retries, and finally returns
// ErrUnavailable. If a gateway accepts no writes, it returns a *RefusedError.
func (c *Client) WriteStatus(ctx context.Context) (*Status, error) {
	r, err := callUnaryFunc(ctx, c, func(ctx context.Context, inUse *member) (*dmtv1.StatusResponse, error) {
		res, err := c.conn.fetchStatusFromAnyMember(ctx, c.conn.members.firstConfigured, inUse, api.ContactWrites)
		if err == nil {
			err = writeClusterError(res)
		}
		return res, err
	})
	if err != nil {
		return nil, err
	}
	return statusFromProto(r), nil
}

func statusFromProto(r *dmtv1.StatusResponse) *Status {
	s := &Status{
		ClusterID: r.GetClusterId(), History: r.GetHistory(), ID: r.GetId(), Address: r.GetAddress(),
		LeaderID: r.GetLeaderId(), LeaderAddress: r.GetLeaderAddress(),
		Term: r.GetTerm(), AppliedIndex: r.GetAppliedIndex(), CommitIndex: r.GetCommitIndex(),
		Clock: r.GetClock().AsTime(), Precision: int(r.GetPrecision()),
		Tiers: make([]Tier, 0, len(r.GetTiers())), Members: membersFromProto(r.GetMembers()),
		Alarms:      append([]string{}, r.GetAlarms()...),
		Quarantines: int(r.GetQuarantines()), PendingRemovals: r.GetPendingRemovals(),
		DataBytes: r.GetDataBytes(), HeadBytes: r.GetHeadBytes(), Version: r.GetVersion(),
		ReusableBytes: r.GetReusableBytes(), CertificateEnds: api.TimeOrZero(r.GetCertificateEnds()),
		FailuresTolerated: -1, Warnings: r.GetWarnings(), ClusterFormat: int(r.GetClusterFormat()), ContinuingLoss: r.GetContinuingLoss(),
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
	for _, c := range r.GetGateway().GetClusters() {
		cluster := ClusterStatus{
			Name: c.GetName(), Addresses: c.GetAddresses(), Writes: c.GetWrites(), State: c.GetState(), Error: c.GetError(),
		}
		if c.GetStatus() != nil {
			cluster.Status = statusFromProto(c.GetStatus())
		}
		s.Clusters = append(s.Clusters, cluster)
	}
	return s
}

func membersFromProto(list []*dmtv1.Member) []Member {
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

// Join adds a running server to the cluster. It is idempotent.
func (c *Client) Join(ctx context.Context, j JoinRequest) (*JoinReply, error) {
	if j.Precision < 0 || j.Precision > 255 {
		return nil, &RefusedError{Reason: window.ReasonRange, Field: "precision", Message: "is out of range"}
	}
	request := &dmtv1.JoinRequest{Id: j.ID, Address: j.Address, Uuid: j.UUID,
		ClusterId: j.ClusterID, Precision: uint32(j.Precision), Voter: j.Voter}
	r, err := callUnary(ctx, c, (*member).Join, request)
	if err != nil {
		return nil, err
	}
	return &JoinReply{ClusterID: r.GetClusterId(), Precision: int(r.GetPrecision()), Members: membersFromProto(r.GetMembers())}, nil
}

// Remove removes a member from the cluster.
func (c *Client) Remove(ctx context.Context, id string) error {
	_, err := callUnary(ctx, c, (*member).Remove, &dmtv1.RemoveRequest{Id: id})
	return err
}

// Transfer transfers leadership to the member with the given ID, and returns the ID of the new
// leader. If id is empty, the leader chooses its successor.
func (c *Client) Transfer(ctx context.Context, id string) (string, error) {
	r, err := callUnary(ctx, c, (*member).Transfer, &dmtv1.TransferRequest{Id: id})
	return r.GetLeaderId(), err
}
