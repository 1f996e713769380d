//go:build !linux

package attempt

import "net"

// readSendQueue returns 0 and false, because the queue is unknown on this system.
func readSendQueue(net.Conn) (sizeBytes int, ok bool) { return 0, false }

// limitUnsentBytes does nothing, so the socket's buffer is the limit.
func limitUnsentBytes(net.Conn) {}
