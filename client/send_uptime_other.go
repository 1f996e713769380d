//go:build !linux

package client

import "time"

// readUptime returns 0, which means that the time since the boot is unknown.
func readUptime() time.Duration { return 0 }
