package main

import (
	"fmt"
	"io"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
)

// loadTimeoutUsage is the help for --timeout, which limits a stall and not the whole load.
const loadTimeoutUsage = "fail if no batch is acknowledged for this long, plus any retry delay requested by a busy cluster"

// reportLoadWait returns a callback that prints to w, every few seconds, the progress of a stalled
// load and the reason for the stall.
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
			text += fmt.Sprintf("; last error: %.200s", wait.Err)
		}
		lines.Say(file, text)
	}
}
