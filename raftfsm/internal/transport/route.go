package transport

import (
	"io"
	"log/slog"
	"math"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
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
//
// raft.NetworkTransport keeps idle connections for ever, each with a buffer of 256 KiB, and can close
// only all of them at once. So each endpoint has its own, which CloseUnused discards.
type Router struct {
	*raft.NetworkTransport // accepts the connections of peers
	layer                  *Layer
	log                    hclog.Logger

	mu             sync.Mutex                                    // guards poolByEndpoint
	poolByEndpoint map[raft.ServerAddress]*raft.NetworkTransport // nil after Close
}

// NewRaftTransport returns the raft.Transport for a stream layer.
func NewRaftTransport(layer *Layer, log *slog.Logger) *Router {
	r := &Router{
		layer:          layer,
		log:            hclogslog.New(log, "raft-net"),
		poolByEndpoint: make(map[raft.ServerAddress]*raft.NetworkTransport),
	}
	r.NetworkTransport = r.newNetworkTransport(layer)
	return r
}

func (r *Router) newNetworkTransport(stream raft.StreamLayer) *raft.NetworkTransport {
	trans := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, MaxPool: 5, Timeout: 5 * time.Second,
		Logger: r.log, MsgpackUseNewTimeFormat: true,
	})
	// disable Raft's scaling of snapshot timeouts, because raftConn extends the deadlines itself
	trans.TimeoutScale = math.MaxInt
	return trans
}

// dialOnlyLayer dials through a Layer, but neither accepts its connections nor closes it.
type dialOnlyLayer struct {
	*Layer
	stopped chan struct{}
}

func (l dialOnlyLayer) Accept() (net.Conn, error) {
	<-l.stopped
	return nil, net.ErrClosed
}

// Close is called only once by raft.NetworkTransport.
func (l dialOnlyLayer) Close() error {
	close(l.stopped)
	return nil
}

// route returns the current endpoint of a member, and the transport that pools its connections.
func (r *Router) route(id raft.ServerID, configured raft.ServerAddress) (*raft.NetworkTransport, raft.ServerAddress) {
	endpoint := r.endpoint(id, configured)

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.poolByEndpoint == nil {
		return r.NetworkTransport, endpoint // its layer is closed, so the request fails
	}

	pool := r.poolByEndpoint[endpoint]
	if pool == nil {
		pool = r.newNetworkTransport(dialOnlyLayer{r.layer, make(chan struct{})})
		r.poolByEndpoint[endpoint] = pool
	}
	return pool, endpoint
}

// CloseUnused closes the idle connections to all but the current endpoints of the given members. A
// request in flight is not disturbed, and a later one dials again.
func (r *Router) CloseUnused(members []raft.Server) {
	isCurrent := make(map[raft.ServerAddress]bool)
	for _, s := range members {
		isCurrent[r.endpoint(s.ID, s.Address)] = true
	}

	var unused []*raft.NetworkTransport
	r.mu.Lock()
	for endpoint, pool := range r.poolByEndpoint {
		if !isCurrent[endpoint] {
			unused = append(unused, pool)
			delete(r.poolByEndpoint, endpoint)
		}
	}
	r.mu.Unlock()

	for _, pool := range unused {
		closePool(pool)
	}
}

func closePool(pool *raft.NetworkTransport) {
	// Once it is closed, the pool takes no connection back. Its Close never fails.
	_ = pool.Close()
	pool.CloseStreams()
}

// Close closes the layer and all connections. It is idempotent.
func (r *Router) Close() error {
	err := r.NetworkTransport.Close()

	r.mu.Lock()
	pools := r.poolByEndpoint
	r.poolByEndpoint = nil
	r.mu.Unlock()

	for _, pool := range pools {
		closePool(pool)
	}
	return err
}

func (r *Router) endpoint(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	return Endpoint(id, string(r.layer.member.PeerAddress(id, configured)))
}

// AppendEntriesPipeline implements raft.Transport.
func (r *Router) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	pool, endpoint := r.route(id, to)
	return pool.AppendEntriesPipeline(id, endpoint)
}

// AppendEntries implements raft.Transport.
func (r *Router) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	pool, endpoint := r.route(id, to)
	return pool.AppendEntries(id, endpoint, req, resp)
}

// RequestVote implements raft.Transport.
func (r *Router) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	pool, endpoint := r.route(id, to)
	return pool.RequestVote(id, endpoint, req, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (r *Router) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	pool, endpoint := r.route(id, to)
	return pool.RequestPreVote(id, endpoint, req, resp)
}

// TimeoutNow implements raft.Transport.
func (r *Router) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	pool, endpoint := r.route(id, to)
	return pool.TimeoutNow(id, endpoint, req, resp)
}

// InstallSnapshot implements raft.Transport.
func (r *Router) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	pool, endpoint := r.route(id, to)
	return pool.InstallSnapshot(id, endpoint, req, resp, data)
}

// Close closes t if it has a Close method.
func Close(t raft.Transport) error {
	if c, ok := t.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}
