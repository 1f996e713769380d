//go:build !linux

package attempt

import "net"

// ackedBytes returns 0, because the number is unknown on this system.
func ackedBytes(net.Conn) uint64 { return 0 }
