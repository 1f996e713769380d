package transport

import (
	"io"
	"log/slog"
	"math"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/hclogslog"
)

// Endpoint joins a member's ID and address into the string that Layer.Dial takes.
//
// The ID is included because raft.NetworkTransport pools connections by this string. Without the
// ID, a request for one member could reach another member that has taken over the address. That
// member's vote or acknowledgement would then count twice.
func Endpoint(id raft.ServerID, address string) raft.ServerAddress {
	return raft.ServerAddress(string(id) + "/" + address)
}

func splitEndpoint(endpoint raft.ServerAddress) (raft.ServerID, string) {
	id, address, _ := strings.Cut(string(endpoint), "/")
	return raft.ServerID(id), address
}

// Router is a raft.Transport that sends each request to the current address of the target member.
//
// Raft's own hook for this, raft.ServerAddressProvider, receives only the member's ID. That is not
// enough for a member that is being removed, because only Raft still has its address.
type Router struct {
	*raft.NetworkTransport
	member Member
}

// NewRaftTransport returns the raft.Transport for a stream layer.
func NewRaftTransport(layer *Layer, log *slog.Logger) *Router {
	trans := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: layer, MaxPool: 5, Timeout: 5 * time.Second,
		Logger: hclogslog.New(log, "raft-net"), MsgpackUseNewTimeFormat: true,
	})
	// disable Raft's scaling of snapshot timeouts, because raftConn extends the deadlines itself
	trans.TimeoutScale = math.MaxInt
	return &Router{trans, layer.member}
}

func (r *Router) endpoint(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	return Endpoint(id, string(r.member.PeerAddress(id, configured)))
}

// AppendEntriesPipeline implements raft.Transport.
func (r *Router) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	return r.NetworkTransport.AppendEntriesPipeline(id, r.endpoint(id, to))
}

// AppendEntries implements raft.Transport.
func (r *Router) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return r.NetworkTransport.AppendEntries(id, r.endpoint(id, to), req, resp)
}

// RequestVote implements raft.Transport.
func (r *Router) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return r.NetworkTransport.RequestVote(id, r.endpoint(id, to), req, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (r *Router) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return r.NetworkTransport.RequestPreVote(id, r.endpoint(id, to), req, resp)
}

// TimeoutNow implements raft.Transport.
func (r *Router) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return r.NetworkTransport.TimeoutNow(id, r.endpoint(id, to), req, resp)
}

// InstallSnapshot implements raft.Transport.
func (r *Router) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return r.NetworkTransport.InstallSnapshot(id, r.endpoint(id, to), req, resp, data)
}

// Close closes t if it has a Close method.
func Close(t raft.Transport) error {
	if c, ok := t.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}
