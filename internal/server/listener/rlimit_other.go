//go:build !unix

package server

// maxOpenFiles returns 0: the limit is unknown on this platform.
func maxFiles() int { return 0 }
