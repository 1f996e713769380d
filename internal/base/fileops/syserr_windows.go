package fileops

import "syscall"

// mediumErrors mean that the disk or the file system has lost data. They are ERROR_CRC, ERROR_SECTOR_NOT_FOUND,
// ERROR_READ_FAULT, ERROR_IO_DEVICE, ERROR_FILE_CORRUPT and ERROR_DISK_CORRUPT.
var mediumErrors = []syscall.Errno{23, 27, 30, 1117, 1392, 1393}
