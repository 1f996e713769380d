//go:build !linux

package agent

import "errors"

// bufferSysctl is empty, because its name differs among these systems.
const bufferSysctl = ""

func droppedDatagrams(uintptr) (uint32, error) { return 0, errors.ErrUnsupported }

// readQueued finds nothing: on these systems the agent reads for drainFor only.
func readQueued(uintptr, []byte) (n int, ok bool, err error) { return 0, false, nil }
