package attempt

import (
	"net"
	"syscall"
	"unsafe"
)

// readSendQueue returns the bytes in a socket that its peer has not acknowledged, or 0 and false if they are unknown.
func readSendQueue(conn net.Conn) (sizeBytes int, ok bool) {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return 0, false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return 0, false
	}

	// Package unix would add a module to every program that uses the client.
	var queued int32
	var errno syscall.Errno
	err = raw.Control(func(fd uintptr) {
		_, _, errno = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return int(queued), err == nil && errno == 0
}
