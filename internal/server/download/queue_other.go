//go:build !linux

package download

import "net"

// sendQueueBytes reports an unknown queue, so only finished writes count as progress.
func sendQueueBytes(net.Conn) int { return 0 }
