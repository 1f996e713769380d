package download

import (
	"net"
	"syscall"

	"golang.org/x/sys/unix"
)

// sendQueueBytes returns the bytes in a socket that its peer has not acknowledged, or 0 if they are unknown.
func sendQueueBytes(conn net.Conn) int {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	var queued uint32
	_ = raw.Control(func(fd uintptr) { queued, _ = unix.IoctlGetUint32(int(fd), unix.SIOCOUTQ) }) // an error leaves 0
	return int(queued)
}
