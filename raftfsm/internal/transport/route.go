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

// Endpoint returns the argument of Layer.Dial for the member id at address.
//
// raft.NetworkTransport pools connections by this value, and only the handshake checks
// the peer's ID. With the address alone, a request for one member could go to another
// that now has its address, whose vote or acknowledgement would then count twice.
func Endpoint(id raft.ServerID, address string) raft.ServerAddress {
	return raft.ServerAddress(string(id) + "/" + address)
}

func splitEndpoint(endpoint raft.ServerAddress) (raft.ServerID, string) {
	id, address, _ := strings.Cut(string(endpoint), "/")
	return raft.ServerID(id), address
}

// Router is a raft.Transport that sends each request to the current address of its target. A
// raft.ServerAddressProvider would not suffice, because it is not given the address in the Raft
// configuration. That address is the only one known for a member that is being removed.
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
