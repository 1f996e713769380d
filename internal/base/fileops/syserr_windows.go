package fileops

import (
	"syscall"

	"golang.org/x/sys/windows"
)

// mediumErrors mean that the disk or the file system has lost data.
var mediumErrors = []syscall.Errno{
	windows.ERROR_CRC, windows.ERROR_SECTOR_NOT_FOUND, windows.ERROR_READ_FAULT,
	windows.ERROR_IO_DEVICE, windows.ERROR_FILE_CORRUPT, windows.ERROR_DISK_CORRUPT,
}

func init() {
	nativeErrnos = map[syscall.Errno][]syscall.Errno{
		syscall.EADDRINUSE:   {windows.WSAEADDRINUSE},
		syscall.EBUSY:        {windows.ERROR_SHARING_VIOLATION, windows.ERROR_ACCESS_DENIED},
		syscall.ECONNREFUSED: {windows.WSAECONNREFUSED, windows.ERROR_CONNECTION_REFUSED},
		syscall.EDQUOT:       {windows.ERROR_DISK_QUOTA_EXCEEDED},
		syscall.EINVAL:       {windows.ERROR_INVALID_FUNCTION, windows.ERROR_INVALID_PARAMETER},
		syscall.ENOSPC:       {windows.ERROR_DISK_FULL, windows.ERROR_HANDLE_DISK_FULL},
		syscall.EPIPE:        {windows.ERROR_BROKEN_PIPE, windows.ERROR_NO_DATA, windows.ERROR_PIPE_NOT_CONNECTED},
		syscall.EROFS:        {windows.ERROR_WRITE_PROTECT},
	}
}
