package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// maxLocal is the maximum number of local members. They share one process and disk, so more are not
// useful.
const maxLocal = 9

// localTimeoutScale is the raftfsm.Options.TimeoutScale of a local cluster with several
// members. Only tests set it, so that a busy machine does not cause elections.
var localTimeoutScale float64

type localArgs struct {
	memberCount int
	dir         string
	addr        string
	retention   string
	precision   int
	limits      member.LimitFlags
	logs        cli.LogFlags

	addrFlagSet, membersFlagSet bool
}

func newLocalCmd(s cli.Streams) *cobra.Command {
	a := &localArgs{}
	cmd := &cobra.Command{
		Use:   "local",
		Short: "Run a whole cluster on this machine, for development and tests",
		Long: `Local runs a persistent cluster in one process, on loopback. The first member listens on
--addr and the others on the following ports. Once the cluster accepts writes, it prints
"ready" and the addresses. An interrupt stops it cleanly, and a restart on the same
directory keeps all data.

With port 0, the members pick free ports and save them in the directory.

A member removed with "dmt remove" stops while the others keep running. If its directory
is deleted, it rejoins at the next start.`,
		Example: `  dmt local
  dmt local --members 1 --dir /tmp/dmt --addr 127.0.0.1:9000`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			a.addrFlagSet, a.membersFlagSet = cmd.Flags().Changed("addr"), cmd.Flags().Changed("members")
			return runLocal(cmd.Context(), s, a)
		},
	}
	f := cmd.Flags()
	f.IntVar(&a.memberCount, "members", 3, "`number` of members")
	f.StringVar(&a.dir, "dir", "dmt-local", "data `directory`, created if missing")
	f.StringVar(&a.addr, "addr", server.DefaultListen, "`host:port` of the first member")
	f.StringVar(&a.retention, "retention", "forever", "retention of a new cluster: standard, forever or a `file`")
	f.IntVar(&a.precision, "precision", 7, "sketch precision of a new cluster, 5 to 8")
	a.limits.Flags(cmd)
	a.logs.Flags(cmd, "error")
	cli.Must(cmd.MarkFlagDirname("dir"))
	return cmd
}

func runLocal(ctx context.Context, s cli.Streams, a *localArgs) error {
	if a.memberCount < 1 || a.memberCount > maxLocal {
		return cli.Usagef("--members: %d is not in 1..%d", a.memberCount, maxLocal)
	}
	if a.precision < 5 || a.precision > 8 {
		return cli.Usagef("--precision: %d is not one of 5, 6, 7, 8", a.precision)
	}
	tiers, err := member.ReadRetention(a.retention)
	if err != nil {
		return err
	}
	logger, err := a.logs.Logger(s.Err)
	if err != nil {
		return err
	}
	limits, err := a.limits.Limits()
	if err != nil {
		return err
	}
	listeners, err := a.listen(ctx)
	if err != nil {
		return err
	}
	servers, err := member.Start(ctx, listeners, func(i int) server.Options {
		raft := raftfsm.Options{Dir: filepath.Join(a.dir, member.Name(i)), Precision: a.precision, Tiers: tiers}
		if len(listeners) > 1 {
			raft.TimeoutScale = localTimeoutScale
		}
		return server.Options{Logger: logger.With("member", member.Name(i)), Limits: limits, Raft: raft}
	})
	if err != nil {
		return err
	}
	return member.Serve(ctx, s, logger, servers...)
}

// savedAddresses is the content of local.json: the members' listen addresses.
type savedAddresses struct {
	Addresses []string `json:"addresses"`
}

// listen opens a listener for each member. It saves the addresses in the directory, because the
// Raft configuration requires the same ones after a restart.
func (a *localArgs) listen(ctx context.Context) ([]net.Listener, error) {
	wanted, err := a.addresses()
	if err != nil {
		return nil, err
	}
	listeners, err := member.Listen(ctx, wanted)
	if err != nil {
		return nil, err
	}
	var p savedAddresses
	for _, l := range listeners {
		p.Addresses = append(p.Addresses, l.Addr().String())
	}
	if err := a.saveAddresses(p); err != nil {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
		return nil, err
	}
	return listeners, nil
}

// addresses returns the listen addresses: the saved ones if the directory has a cluster, or else
// those from the flags.
func (a *localArgs) addresses() ([]string, error) {
	// DMT_ADDR may list all members for use by clients. Use the first.
	a.addr, _, _ = strings.Cut(a.addr, ",")
	old, err := a.loadAddresses()
	if err != nil {
		return nil, err
	}
	if len(old.Addresses) == 0 {
		return a.flagAddresses()
	}
	first := old.Addresses[0]
	switch {
	case a.addrFlagSet && a.addr != first && !strings.HasSuffix(a.addr, ":0"):
		return nil, cli.Usagef("--addr: the cluster in %s listens on %s, not %s", a.dir, first, a.addr)
	case a.membersFlagSet && a.memberCount != len(old.Addresses):
		return nil, cli.Usagef("--members: the cluster in %s has %d members, not %d", a.dir, len(old.Addresses), a.memberCount)
	}
	return old.Addresses, nil
}

// flagAddresses returns --members consecutive addresses, starting at --addr.
func (a *localArgs) flagAddresses() ([]string, error) {
	host, portText, err := net.SplitHostPort(a.addr)
	if err != nil {
		return nil, cli.UsageError{Err: fmt.Errorf("--addr: %w", err)}
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil || int(port)+a.memberCount-1 > 65535 {
		return nil, cli.Usagef("--addr: cannot use %d consecutive ports starting at %q", a.memberCount, portText)
	}
	addrs := make([]string, a.memberCount)
	for i := range addrs {
		addrs[i] = net.JoinHostPort(host, strconv.Itoa(int(port)))
		if port != 0 {
			port++
		}
	}
	return addrs, nil
}

func (a *localArgs) addressesPath() string { return filepath.Join(a.dir, "local.json") }

func (a *localArgs) loadAddresses() (savedAddresses, error) {
	var p savedAddresses
	b, err := fileops.ReadSmall(a.addressesPath(), fileops.MaxSettingsBytes)
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err != nil {
		return p, err
	}
	if err := json.Unmarshal(b, &p); err != nil {
		return p, fmt.Errorf("%s: %w", a.addressesPath(), err)
	}
	return p, nil
}

func (a *localArgs) saveAddresses(p savedAddresses) error {
	if err := os.MkdirAll(a.dir, 0o700); err != nil {
		return err
	}
	b, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return os.WriteFile(a.addressesPath(), append(b, '\n'), 0o600)
}
