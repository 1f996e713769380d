//go:build !unix

package listener

// maxOpenFiles returns 0: the limit is unknown on this platform.
func maxOpenFiles() int { return 0 }
