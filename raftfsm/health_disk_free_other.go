//go:build !unix

package raftfsm

// diskSpace is unknown on this system.
func diskSpace(string) (free, total int64) { return -1, -1 }
