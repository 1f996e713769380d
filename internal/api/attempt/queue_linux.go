package attempt

import (
	"net"
	"syscall"
	"unsafe"
)

// SendQueueBytes returns the bytes in a socket that its peer has not acknowledged, or 0 if they are unknown.
func SendQueueBytes(conn net.Conn) int {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0
	}

	// An error leaves 0. Package unix would add a module to every program that uses the client.
	var queued int32
	_ = raw.Control(func(fd uintptr) {
		_, _, _ = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return int(queued)
}
