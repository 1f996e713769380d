//go:build !linux

package agent

import "errors"

// bufferSysctl is empty, because the setting's name varies among non-Linux systems.
const bufferSysctl = ""

func droppedDatagrams(uintptr) (uint32, error) { return 0, errors.ErrUnsupported }

// readQueuedDatagram always reports an empty queue. Outside Linux, the agent drains a socket only for
// drainTimeout.
func readQueuedDatagram(uintptr, []byte) (n int, ok bool, err error) { return 0, false, nil }
