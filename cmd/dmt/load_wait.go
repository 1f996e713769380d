package main

import (
	"fmt"
	"io"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// loadTimeoutUsage describes --timeout, which does not bound a whole load.
const loadTimeoutUsage = "give up when no batch gets through for this time, plus the retry delay that a busy cluster asks for"

// reportLoadWait returns a callback that writes to w, every few seconds, why the load
// of a file waits and how far it is.
func reportLoadWait(w io.Writer, file string) func(client.LoadWait) {
	lines := &cli.ProgressLines{Streams: cli.Streams{Err: w}}
	return func(wait client.LoadWait) {
		text := "waiting for the cluster"
		if wait.Busy {
			text = "waiting for a busy cluster"
		}
		text += fmt.Sprintf(": %d values acknowledged", wait.Acknowledged)
		if wait.Stalled >= time.Second {
			text += fmt.Sprintf(", none for %v", wait.Stalled.Truncate(time.Second))
		}
		if wait.Err != nil {
			text += fmt.Sprintf("; last try: %.200s", wait.Err)
		}
		lines.Say(file, text)
	}
}
