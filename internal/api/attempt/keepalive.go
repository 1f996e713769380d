package attempt

import (
	"net"
	"time"
)

const (
	// IdleTimeout is how long a member keeps an unused connection of dmt's client, which closes it a minute earlier.
	// A smaller value makes a node that flushes every five minutes repeat its TLS handshake, and a larger one
	// holds more memory.
	IdleTimeout = 7 * time.Minute

	// KeepAlive is the silence after which TCP checks its peer. It is the default of package net.
	KeepAlive = 15 * time.Second

	// QuietKeepAlive replaces KeepAlive between a node's batches, where the next attempt reveals a dead connection.
	// With a smaller value, a node that flushes every minute would pay for keep-alives. With a larger one, more
	// firewalls would forget the connection.
	QuietKeepAlive = 75 * time.Second
)

// SetKeepAlive gives a TCP connection QuietKeepAlive or KeepAlive. It ignores other connections.
func SetKeepAlive(conn net.Conn, isQuiet bool) {
	silence := KeepAlive
	if isQuiet {
		silence = QuietKeepAlive
	}
	if tcp, ok := conn.(interface{ SetKeepAlivePeriod(time.Duration) error }); ok {
		_ = tcp.SetKeepAlivePeriod(silence) // the connection is closed, or keeps a period that works too
	}
}
