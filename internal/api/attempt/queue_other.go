//go:build !linux

package attempt

import "net"

// SendQueueBytes returns 0, because the queue is unknown on this system.
func SendQueueBytes(net.Conn) int { return 0 }
