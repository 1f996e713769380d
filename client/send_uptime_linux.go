package client

import (
	"syscall"
	"time"
)

// readUptime returns the time since the boot in whole seconds, including suspends, or 0 if it is unknown.
func readUptime() time.Duration {
	var info syscall.Sysinfo_t
	if syscall.Sysinfo(&info) != nil {
		return 0
	}
	return time.Duration(info.Uptime) * time.Second
}
