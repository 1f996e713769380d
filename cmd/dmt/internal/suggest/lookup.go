package suggest

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/queryhint"
	"github.com/distributed-median-tracker/dmt/internal/base/fileops"
	"github.com/distributed-median-tracker/dmt/window"
)

// lookupTimeout limits the listings for one suggestion. A larger value delays a usage error while the cluster
// is unreachable. With a smaller one, more suggestions need a second correction.
const lookupTimeout = time.Second

// isSourceFlag reports whether a flag determines where a command reads, or with which credentials.
func isSourceFlag(name string) bool {
	return cli.IsConnectionFlag(name) || name == "file"
}

// findHint returns a hint if the cluster has no metric for sel.
func (l *commandLine) findHint(ctx context.Context, sel window.Selector) (h queryhint.Hint, ok bool) {
	if l.has("quarantined") { // listings omit quarantined values
		return queryhint.Hint{}, false
	}

	l.withClient(ctx, func(c *client.Client) { h, ok = cli.AskForHint(ctx, c, sel) })
	return h, ok
}

// nameExists reports whether the cluster is known to have a metric of this name.
func (l *commandLine) nameExists(ctx context.Context, name string) (exists bool) {
	l.withClient(ctx, func(c *client.Client) {
		metrics, err := c.MetricsOf(ctx, name, window.Stale)
		exists = err == nil && len(metrics) > 0
	})
	return exists
}

// withClient calls f with a client for the cluster that the command would have read. It does nothing for a
// command that changes data or reads a backup, or if the cluster is uncertain.
func (l *commandLine) withClient(ctx context.Context, f func(*client.Client)) {
	if !l.isReadOnly() || l.isSourceGuessed || l.has("file") {
		return
	}

	// The command's own flags are incomplete, because parsing stops at the first invalid one.
	var connection cli.Connection
	cmd := &cobra.Command{}
	cmd.SetErr(io.Discard)
	connection.Flags(cmd)

	for _, flag := range l.flags {
		if isSourceFlag(flag.name) && cmd.Flags().Set(flag.name, flag.value) != nil {
			return
		}
	}
	if err := cli.ApplyDefaults(cmd, nil, io.Discard); err != nil {
		return
	}
	if fileops.IsStream(connection.Token.File) { // reading a pipe may block, or take the secret from the next command
		return
	}

	c, err := connection.Open()
	if err != nil {
		return
	}
	defer func() { _ = c.Close(ctx) }() // the client has no buffered values to lose
	f(c)
}
