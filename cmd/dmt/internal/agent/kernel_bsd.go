//go:build unix && !linux

package agent

import (
	"os"
	"syscall"
)

func receiveBufferSize(fd uintptr) (int64, error) {
	n, err := syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_RCVBUF)
	return int64(n), os.NewSyscallError("getsockopt", err)
}
