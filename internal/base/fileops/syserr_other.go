//go:build !linux && !windows

package fileops

import "syscall"

// mediumErrors mean that the disk or the file system has lost data.
var mediumErrors = []syscall.Errno{syscall.EIO, syscall.EBADMSG}
