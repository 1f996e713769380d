// Package member runs members of a cluster in this process, for "dmt serve", "dmt local"
// and the demo. It also runs gateways.
package member

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// Name returns the ID of the member with zero-based index i in a local cluster.
func Name(i int) string { return "member-" + strconv.Itoa(i+1) }

// ClusterName returns the name of the local cluster with zero-based index i, which must be below 26.
func ClusterName(i int) string { return string(rune('a' + i)) }

// Start starts one member per listener, all in one cluster. If any fails to start, it stops the
// others.
func Start(ctx context.Context, listeners []net.Listener, options func(i int) server.Options) ([]*server.Server, error) {
	var join []string
	for _, l := range listeners {
		join = append(join, l.Addr().String())
	}
	var servers []*server.Server
	for i, l := range listeners {
		o := options(i)
		o.Listener = l
		o.Raft.ID, o.Raft.Version = Name(i), cli.Version()
		if len(listeners) > 1 {
			o.Raft.Join, o.Raft.BootstrapExpect = join, len(join)
		}
		srv, err := server.Start(ctx, o)
		if err != nil {
			for _, rest := range listeners[i:] {
				err = errors.Join(err, ignoreClosed(rest.Close()))
			}
			return nil, errors.Join(err, Shutdown(servers))
		}
		servers = append(servers, srv)
	}
	return servers, nil
}

// ignoreClosed drops net.ErrClosed. A server that failed to start may already have closed its
// listener.
func ignoreClosed(err error) error {
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}

// Listen opens a listener for each address. On error, it closes the listeners already opened, and
// names the server with that index.
func Listen(ctx context.Context, addrs []string, name func(i int) string) ([]net.Listener, error) {
	var config net.ListenConfig
	var listeners []net.Listener
	for i, addr := range addrs {
		l, err := config.Listen(ctx, "tcp", addr)
		if err != nil {
			err = fmt.Errorf("%s: %w", name(i), err)
			for _, l := range listeners {
				err = errors.Join(err, l.Close())
			}
			return nil, err
		}
		listeners = append(listeners, l)
	}
	return listeners, nil
}

const (
	// stopTimeout limits a clean shutdown. After it, the process exits anyway.
	stopTimeout = 30 * time.Second

	// closeReserve is the part of stopTimeout reserved for closing files, after requests have
	// drained.
	closeReserve = 10 * time.Second
)

// ReadRetention parses --retention: "standard", "forever" or the name of a retention file.
func ReadRetention(text string) (window.Tiers, error) {
	if text != "standard" && text != "forever" {
		file, err := cli.ReadText(text)
		if err != nil {
			return nil, cli.BadFlagf("retention", `not "standard", "forever" or a readable file: %w`, err)
		}
		text = file
	}
	return window.ParseTiers(text)
}

// Cluster holds the members of one cluster that run in this process, and the flags that they were started with.
type Cluster struct {
	Servers   []*server.Server
	Dir       string
	Retention Retention
}

// Serve runs the servers until ctx ends or one of them fails, and then shuts them all down, the
// leader last.
// It prints "ready" once they accept writes, unless c.Retention is rejected. A server that is removed from the cluster
// stops without affecting the others.
//
// Serve reports readiness to systemd immediately. Otherwise a member that waits for its peers would
// hit systemd's start timeout.
func Serve(ctx context.Context, s cli.Streams, log *slog.Logger, c Cluster) error {
	return ServeGateway(ctx, s, log, nil, c)
}

// ServeGateway is like Serve for a gateway, which may be nil, and any number of local clusters. It prints the
// gateway's address after "ready", and then NAME=ADDRESSES for each cluster. The gateway stops first.
func ServeGateway(ctx context.Context, s cli.Streams, log *slog.Logger, gateway *server.Gateway, clusters ...Cluster) error {
	var servers []*server.Server
	for _, c := range clusters {
		servers = append(servers, c.Servers...)
	}

	ctx, cancel := context.WithCancelCause(ctx)
	var watches sync.WaitGroup
	defer watches.Wait()
	defer cancel(nil)
	if gateway != nil {
		watches.Go(func() {
			select {
			case <-gateway.Done():
				cancel(cli.Failure{Err: gateway.Err()})
			case <-ctx.Done():
			}
		})
	}
	var removed atomic.Int64
	for _, srv := range servers {
		watches.Go(func() {
			select {
			case <-srv.Done():
				if !errors.Is(srv.Err(), raftfsm.ErrRemoved) || int(removed.Add(1)) == len(servers) {
					cancel(cli.Failure{Err: srv.Err()})
					return
				}
				// Serve shuts down all servers at the end, and gets this error again
				_ = Shutdown([]*server.Server{srv})
				cli.Notef(s.Err, "%s was removed and has stopped; the others keep running", srv.Node().ID())
			case <-ctx.Done():
			}
		})
	}
	status := "STATUS=waiting for a leader"
	if len(servers) == 0 {
		status = "STATUS=ready"
	}
	cli.Notify(log, "READY=1", status)
	err := announceReady(ctx, s, gateway, clusters)
	if err == nil {
		cli.Notify(log, "STATUS=ready")
		<-ctx.Done()
	}
	var failure cli.Failure
	if cause := context.Cause(ctx); errors.As(cause, &failure) {
		err = failure
	} else if ctx.Err() != nil {
		err = nil // a requested stop is not an error, even during startup
		log.Info("stopping")
	}
	cli.Notify(log, "STOPPING=1", "STATUS=stopping")
	stopped := shutdown(gateway, servers)
	if failure.Err != nil && stopped != nil {
		// return only the original failure, which has the cause and the advice
		log.Info("shutdown after a failure also failed", "error", stopped)
		return err
	}
	return errors.Join(err, stopped)
}

// announceReady waits until all servers accept writes and are voters, and then prints "ready" and
// their addresses.
func announceReady(ctx context.Context, s cli.Streams, gateway *server.Gateway, clusters []Cluster) error {
	lines := []string{"ready"}
	if gateway != nil {
		lines = append(lines, gateway.Addr())
	}
	for i, c := range clusters {
		addrs, err := c.waitReady(ctx)
		if err != nil {
			return err
		}
		if gateway != nil {
			addrs = ClusterName(i) + "=" + addrs
		}
		lines = append(lines, addrs)
	}
	_, err := fmt.Fprintln(s.Out, strings.Join(lines, "\n"))
	return err
}

// waitReady waits for the servers and checks the retention. It returns the addresses of those that were not removed.
func (c Cluster) waitReady(ctx context.Context) (string, error) {
	var members []*server.Server
	var addrs []string
	for _, srv := range c.Servers {
		err := srv.WaitReady(ctx)
		if ctx.Err() == nil && errors.Is(srv.Err(), raftfsm.ErrRemoved) {
			continue
		}
		if err == nil && len(members) == 0 {
			err = c.Retention.check(ctx, srv, c.Dir)
		}
		if err != nil {
			return "", err
		}
		members, addrs = append(members, srv), append(addrs, srv.Addr())
	}
	return strings.Join(addrs, ","), WaitVoters(ctx, members)
}

// WaitVoters waits until every server sees len(servers) voters. The members of a new cluster are
// promoted one at a time.
func WaitVoters(ctx context.Context, servers []*server.Server) error {
	ticks := time.NewTicker(20 * time.Millisecond)
	defer ticks.Stop()
	for _, srv := range servers {
		for countVoters(srv) < len(servers) {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case <-ticks.C:
			}
		}
	}
	return nil
}

func countVoters(srv *server.Server) int {
	n := 0
	for _, m := range srv.Node().Members() {
		if m.Voter {
			n++
		}
	}
	return n
}

// Shutdown stops the servers, followers first. If the leader stopped first, the last follower would
// wait for an election that cannot succeed.
func Shutdown(servers []*server.Server) error { return shutdown(nil, servers) }

func shutdown(gateway *server.Gateway, servers []*server.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout-closeReserve)
	defer cancel()
	return runWithTimeout(stopTimeout, func() (err error) {
		if gateway != nil {
			err = gateway.Shutdown(ctx)
		}
		return errors.Join(err, shutdownAll(ctx, servers))
	})
}

// runWithTimeout returns the result of stop, or an error if stop takes longer than limit. stop is
// then abandoned, since a hung disk can block it indefinitely.
func runWithTimeout(limit time.Duration, stop func() error) error {
	stopped := make(chan error, 1)
	go func() { stopped <- stop() }()
	select {
	case err := <-stopped:
		return err
	case <-time.After(limit):
		return cli.Failuref("shutdown did not finish within %v, exiting anyway; no acknowledged write is lost", limit)
	}
}

func shutdownAll(ctx context.Context, servers []*server.Server) error {
	var errs []error
	for _, leader := range []bool{false, true} {
		for _, srv := range servers {
			if srv.Node().IsLeader() == leader {
				errs = append(errs, srv.Shutdown(ctx))
			}
		}
	}
	for _, srv := range servers {
		// stop any server that the loops above missed because its role changed
		errs = append(errs, srv.Shutdown(ctx))
	}
	return errors.Join(errs...)
}
