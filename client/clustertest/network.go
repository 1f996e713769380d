package clustertest

import (
	"context"
	"math/rand/v2"
	"net"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// network carries the connections of a cluster.
type network interface {
	Listen(address string) (net.Listener, error)
	DialContext(ctx context.Context, network, address string) (net.Conn, error)

	// simulateLatency is called before a member writes to or resets a connection.
	simulateLatency()
}

// loopbackNetwork is the machine's real loopback network.
type loopbackNetwork struct{}

func (loopbackNetwork) Listen(address string) (net.Listener, error) {
	return net.Listen("tcp", address)
}

func (loopbackNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, network, address)
}

func (loopbackNetwork) simulateLatency() {}

// maxLatency bounds the delay of a message in fake time. A smaller value lets a
// loop of requests do more work per fake second, a larger one approaches the
// timeouts of Raft.
const maxLatency = 2 * time.Millisecond

// inMemoryNetwork is the network of a synctest bubble.
type inMemoryNetwork struct{ *memnet.Network }

// simulateLatency makes every request take some fake time. Otherwise a loop of requests
// would stop the clock, and no fault would ever hit a request in flight.
func (inMemoryNetwork) simulateLatency() { time.Sleep(rand.N(maxLatency)) }
