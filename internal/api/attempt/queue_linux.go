package attempt

import (
	"net"
	"syscall"
	"unsafe"
)

const (
	tcpNotSentLowat = 25 // TCP_NOTSENT_LOWAT, which package syscall lacks

	// maxUnsentBytes is the part of an upload that may wait in the socket. With more, Options.OnSent comes long before
	// the end of an upload on a narrow link. With less, a fast link needs more system calls.
	maxUnsentBytes = 16 << 10
)

// readSendQueue returns the bytes in a socket that its peer has not acknowledged, or 0 and false if they are unknown.
func readSendQueue(conn net.Conn) (sizeBytes int, ok bool) {
	// Package unix would add a module to every program that uses the client.
	var queued int32
	var errno syscall.Errno
	ok = controlSocket(conn, func(fd uintptr) {
		_, _, errno = syscall.Syscall(syscall.SYS_IOCTL, fd, syscall.TIOCOUTQ, uintptr(unsafe.Pointer(&queued)))
	})
	return int(queued), ok && errno == 0
}

// limitUnsentBytes makes writes wait while the socket holds maxUnsentBytes that it has not transmitted.
func limitUnsentBytes(conn net.Conn) {
	controlSocket(conn, func(fd uintptr) {
		_ = syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, tcpNotSentLowat, maxUnsentBytes) // the upload works without it
	})
}

// controlSocket calls f with the descriptor of conn, and reports whether it has an open one.
func controlSocket(conn net.Conn, f func(fd uintptr)) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	return err == nil && raw.Control(f) == nil
}
