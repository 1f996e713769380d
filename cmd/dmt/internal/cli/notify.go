package cli

import (
	"errors"
	"log/slog"
	"net"
	"os"
	"strings"
)

// Notify sends sd_notify(3) state assignments, such as READY=1 or STOPPING=1, to systemd. It does
// nothing if NOTIFY_SOCKET is unset.
func Notify(log *slog.Logger, assignments ...string) {
	socket := os.Getenv("NOTIFY_SOCKET") // package net treats a leading @ as an abstract socket, as systemd does
	if socket == "" {
		return
	}
	conn, err := net.DialUnix("unixgram", nil, &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err == nil {
		_, err = conn.Write([]byte(strings.Join(assignments, "\n")))
		err = errors.Join(err, conn.Close())
	}
	if err != nil {
		log.Warn("failed to notify systemd", "error", err)
	}
}
