package attempt

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// ackedBytes returns the number of bytes that the peer of a TCP connection has acknowledged, or 0 if it is unknown.
func ackedBytes(conn net.Conn) (n uint64) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	_ = raw.Control(func(fd uintptr) { // fails only if the connection is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			n = info.Bytes_acked
		}
	})
	return n
}
