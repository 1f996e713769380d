package agent

import (
	"errors"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// bufferSysctl names the kernel setting that caps a socket's receive buffer.
const bufferSysctl = "net.core.rmem_max"

// receiveBufferSize returns the receive buffer size that the kernel granted. Linux reports double
// the size, to include its bookkeeping, so the reported number is halved.
func receiveBufferSize(fd uintptr) (int64, error) {
	n, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF)
	return int64(n / 2), os.NewSyscallError("getsockopt", err)
}

// droppedDatagrams returns the drop counter of a socket. It needs Linux 4.12.
func droppedDatagrams(fd uintptr) (uint32, error) {
	var info [unix.SK_MEMINFO_VARS]uint32
	size := uint32(unsafe.Sizeof(info))
	_, _, errno := unix.Syscall6(unix.SYS_GETSOCKOPT, fd, unix.SOL_SOCKET, unix.SO_MEMINFO,
		uintptr(unsafe.Pointer(&info)), uintptr(unsafe.Pointer(&size)), 0)
	if errno == 0 && size <= 4*unix.SK_MEMINFO_DROPS {
		errno = unix.ENOPROTOOPT // QEMU passes on only the first field
	}
	if errno != 0 {
		return 0, os.NewSyscallError("getsockopt", errno)
	}
	return info[unix.SK_MEMINFO_DROPS], nil
}

// readQueuedDatagram reads a datagram without blocking. ok is false if the queue is empty.
func readQueuedDatagram(fd uintptr, buffer []byte) (n int, ok bool, err error) {
	n, _, err = unix.Recvfrom(int(fd), buffer, unix.MSG_DONTWAIT)
	if errors.Is(err, unix.EAGAIN) {
		return 0, false, nil
	}
	return n, err == nil, os.NewSyscallError("recvfrom", err)
}
