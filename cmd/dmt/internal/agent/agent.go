// Package agent is the command that counts for programs which do not use the Go client: it
// reads StatsD and stdin, and ships sketches.
package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	_ "github.com/distributed-median-tracker/dmt/client/spool" // what --spool is made of
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxSeriesLimit is the most that --max-series may be: each series takes up to
// 12 KB.
const maxSeriesLimit = 1_000_000

type options struct {
	cli.Asker
	node        string
	metric      string
	statsd      string
	socket      string
	stdin       bool
	insecure    bool
	flushEvery  time.Duration
	maxSeries   int
	bufferBytes int64
	spool       string
	logs        cli.LogFlags
	settings    cli.Settings
}

// New returns the command agent.
func New(s cli.Streams) *cobra.Command {
	a := &options{}
	cmd := &cobra.Command{
		Use:   "agent",
		Short: "Sketch what the programs of this machine measure, and ship it",
		Long: `Agent counts for programs that do not use the Go client. It takes timers, histograms and
distributions of StatsD and DogStatsD on a UDP port or a Unix datagram socket, and
lines on stdin: "METRIC VALUE", or with --metric one value per line. It ships one
sketch per metric and ten seconds, which the cluster counts exactly once.

Without a socket it reads stdin and ends with it. Otherwise it prints "ready" and where
it listens, and runs until it is interrupted. At its end it ships what it has and
prints a summary. With --spool, what could not be sent waits in a directory for the
next start, also after a crash.

The kernel drops UDP datagrams while the receive buffer is full. On Linux the agent logs
a warning and shows their number as kernel_dropped; --statsd-buffer enlarges the buffer.
Such drops do not change the exit code.

The exit code is 4 if values are lost because they could not be sent, 5 if the cluster
refused some, and 1 if lines of stdin were left out. docs/agent.md shows each form of
line, and what is refused; docs/settings.md how flags are set in the environment or in
the file that --config names.`,
		Example: `  dmt agent --statsd 127.0.0.1:8125
  dmt agent --statsd-socket /run/dmt/statsd.sock --spool /var/lib/dmt-agent --node web-17
  printf 'latency_us 12\nlatency_us 900\n' | dmt agent --node web-1
  seq 1000 | dmt agent --metric latency_us --node web-2`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), s, a) },
	}
	f := cmd.Flags()
	f.StringVar(&a.node, "node", "", "`id` of this node (default: the host's name)")
	f.StringVar(&a.metric, "metric", "", "`name` of what the values on stdin are; the lines then hold a value only")
	f.StringVar(&a.statsd, "statsd", "", "`host:port` to listen on for StatsD over UDP; port 0 takes any that is free")
	f.StringVar(&a.socket, "statsd-socket", "", "`path` of a Unix datagram socket to listen on for StatsD")
	cli.SizeVar(f, &a.bufferBytes, bufferFlag, defaultBufferBytes, "`size` of the receive buffer of each StatsD socket; Linux grants at most net.core.rmem_max")
	f.BoolVar(&a.stdin, "stdin", false, "read stdin besides a socket")
	f.BoolVar(&a.insecure, "insecure", false, "allow to listen for UDP beyond this machine: whoever reaches the port may add values")
	cli.DurationVar(f, &a.flushEvery, "flush-every", 10*time.Second, "ship every `duration`; a bucket of ten seconds goes out at once by default")
	f.IntVar(&a.maxSeries, "max-series", 10_000, "most metrics, labels included; lines of further ones are refused")
	f.StringVar(&a.spool, "spool", "", "`directory` in which what is not acknowledged survives this process")
	a.Asker.Flags(cmd)
	a.logs.Flags(cmd, "info")
	a.settings.Flags(cmd)
	cli.Must(cmd.MarkFlagDirname("spool"))
	return cmd
}

// check refuses what cannot be meant, and fills in what was left out.
func (a *options) check() error {
	if a.node == "" {
		name, err := os.Hostname()
		if err != nil {
			return fmt.Errorf("name of this host, which would be the node: %w; --node says it", err)
		}
		a.node = name
	}
	if err := window.CheckNode(a.node); err != nil {
		return err
	}
	if a.metric != "" {
		metric, err := window.ParseMetric(a.metric)
		if err != nil {
			return err
		}
		a.metric = string(metric)
	}
	a.stdin = a.stdin || a.statsd == "" && a.socket == ""
	switch {
	case a.metric != "" && !a.stdin:
		return cli.Usagef("--metric: is for values on stdin, which is not read: add --stdin")
	case a.flushEvery < 100*time.Millisecond || a.flushEvery > time.Hour:
		return cli.Usagef("--flush-every: %v is not between 100ms and 1h", a.flushEvery)
	case a.maxSeries < 1 || a.maxSeries > maxSeriesLimit:
		return cli.Usagef("--max-series: %d is not in 1..%d", a.maxSeries, maxSeriesLimit)
	case a.bufferBytes < minBufferBytes || a.bufferBytes > maxBufferBytes:
		return cli.Usagef("--%s: %s is not between %s and %s", bufferFlag, cli.Size(a.bufferBytes), cli.Size(minBufferBytes), cli.Size(maxBufferBytes))
	case a.Timeout <= 0:
		return cli.Usagef("--timeout: %v is not positive", a.Timeout)
	}
	return nil
}

func run(ctx context.Context, s cli.Streams, a *options) error {
	if err := a.check(); err != nil {
		return err
	}
	if a.settings.Print {
		return a.settings.Write(s.Out)
	}
	logger, err := a.logs.Logger(s.Err)
	if err != nil {
		return err
	}
	sockets, err := a.listen(ctx, logger)
	if err != nil {
		return err
	}
	o, err := a.Options()
	if err != nil {
		return errors.Join(err, closeSockets(sockets))
	}
	o.Logger, o.Spool = logger, a.spool
	c, err := cli.NewSender(a.Addrs, o)
	if err != nil {
		return errors.Join(fmt.Errorf("client: %w", err), closeSockets(sockets))
	}
	k := newSink(c.Recorder(a.node, client.RecorderOptions{FlushEvery: a.flushEvery}), a.maxSeries, logger)
	cli.Notify(logger, "READY=1")
	err = a.collect(ctx, s, k, sockets)
	cli.Notify(logger, "STOPPING=1")
	// Close has its own time: what was read before an interrupt is sent.
	closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), a.Timeout)
	defer cancel()
	if ctx.Err() == nil {
		// The input has ended, so this is a pipeline that somebody waits for.
		closing, cancel = c.UntilDenied(closing, nil)
		defer cancel()
	}
	closeErr := c.Close(closing)
	return errors.Join(err, a.verdict(s, k, sockets, c.Stats(), closeErr))
}

// collect reads all inputs until the last of them ends, one breaks, or ctx
// ends, and then what has arrived at the sockets by now. Afterwards the sink is
// closed.
func (a *options) collect(ctx context.Context, s cli.Streams, k *sink, sockets []*socket) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var reading sync.WaitGroup
	for _, socket := range sockets {
		reading.Go(func() {
			if err := socket.read(k); err != nil {
				stop(cli.Failure{Err: err})
			}
		})
		if socket.drops != nil {
			reading.Go(func() { socket.drops.watch(ctx) })
		}
	}
	if a.stdin {
		// A read of a terminal or a pipe cannot be called off. When we are told
		// to stop it is left behind, and finds the sink closed.
		go func() {
			if err := k.readLines(s.In, a.metric); err != nil || len(sockets) == 0 {
				stop(err)
			}
		}()
	}
	err := announceSockets(s, sockets)
	if err == nil {
		<-ctx.Done()
		var broken cli.Failure // else we were asked to stop, or stdin has ended
		if errors.As(context.Cause(ctx), &broken) {
			err = broken
		}
	}
	stop(nil) // also after a failed announcement
	for _, socket := range sockets {
		err = errors.Join(err, socket.stop())
	}
	reading.Wait()
	k.close()
	return errors.Join(err, closeSockets(sockets))
}

// announceSockets says where values may be sent.
func announceSockets(s cli.Streams, sockets []*socket) error {
	if len(sockets) == 0 {
		return nil
	}
	places := make([]string, len(sockets))
	for i, socket := range sockets {
		places[i] = socket.place
	}
	_, err := fmt.Fprintf(s.Out, "ready\n%s\n", strings.Join(places, ","))
	return err
}

// listen opens the sockets that were asked for.
func (a *options) listen(ctx context.Context, log *slog.Logger) ([]*socket, error) {
	var sockets []*socket
	if a.statsd != "" {
		udp, err := listenUDP(ctx, a.statsd, a.insecure)
		if err != nil {
			return nil, err
		}
		sockets = append(sockets, udp)
		if udp.drops, err = newDropMonitor(udp.conn, a.bufferBytes, log); err != nil {
			return nil, errors.Join(err, closeSockets(sockets))
		}
	}
	if a.socket != "" {
		unix, err := listenUnix(a.socket)
		if err != nil {
			return nil, errors.Join(err, closeSockets(sockets))
		}
		sockets = append(sockets, unix)
		setBuffer(unix.conn, a.bufferBytes, log)
	}
	return sockets, nil
}
