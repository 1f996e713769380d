//go:build !unix

package server

// maxFiles is not known here.
func maxFiles() int { return 0 }
