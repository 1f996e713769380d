package fileops

import "syscall"

// mediumErrors mean that the disk or the file system has lost data. File systems use EBADMSG for a wrong checksum
// and EUCLEAN for a corrupt structure. The block layer uses ENODATA for a bad sector and EILSEQ for a wrong checksum.
var mediumErrors = []syscall.Errno{syscall.EIO, syscall.EBADMSG, syscall.EUCLEAN, syscall.ENODATA, syscall.EILSEQ}
