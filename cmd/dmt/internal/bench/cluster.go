package bench

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

const (
	clusterSize = 3

	// clusterWaitTimeout limits the wait for a member to start or for a leader to be elected.
	clusterWaitTimeout = 30 * time.Second
	pollInterval       = 5 * time.Millisecond
)

// localCluster is a cluster of child processes with their data in one directory.
type localCluster struct {
	opts          *options
	dir           string
	members       []*memberProcess
	cpuProfileDir string // directory for a CPU profile of each member's whole run; empty disables profiling
	keepFiles     bool   // if true, close leaves the data directory in place

	product product
}

// startCluster starts three members and waits until all of them are voters.
func startCluster(ctx context.Context, opts *options) (*localCluster, error) {
	dir, err := os.MkdirTemp(opts.parentDir, "dmt-bench-")
	if err != nil {
		return nil, err
	}
	c := &localCluster{opts: opts, dir: dir, cpuProfileDir: opts.cpuProfileDir}
	if err := c.bootstrap(ctx); err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *localCluster) bootstrap(ctx context.Context) error {
	addrs, err := loopback.FreeAddrs(clusterSize)
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		m := c.addMember(addr)
		m.flags = append(m.flags, "--join", strings.Join(addrs, ","), "--bootstrap-expect", fmt.Sprint(clusterSize))
		if err := m.start(); err != nil {
			return err
		}
	}
	return c.waitForVoters(ctx, clusterSize, clusterWaitTimeout)
}

// addMember adds a member at addr to the cluster and sets its flags, without starting it.
func (c *localCluster) addMember(addr string) *memberProcess {
	name := member.Name(len(c.members))
	m := &memberProcess{name: name, addr: addr, dir: filepath.Join(c.dir, name)}
	m.flags = []string{
		"bench", "member", "--id", name, "--dir", m.dir, "--addr", addr, "--log-level", "warn",
		"--retention", c.opts.retention, "--precision", fmt.Sprint(c.opts.precision),
	}
	if c.cpuProfileDir != "" {
		m.flags = append(m.flags, "--cpu-profile", filepath.Join(c.cpuProfileDir, name+".cpu"))
	}
	c.members = append(c.members, m)
	return m
}

func (c *localCluster) addrs() []string {
	var addrs []string
	for _, m := range c.members {
		addrs = append(addrs, m.addr)
	}
	return addrs
}

// close ends all processes, and removes their files unless keepFiles is set. Members are stopped
// cleanly if their profile or files are needed, and killed otherwise.
func (c *localCluster) close() error {
	var errs []error
	for _, m := range c.members {
		if c.cpuProfileDir != "" || c.keepFiles {
			errs = append(errs, m.stop())
		} else {
			errs = append(errs, m.kill())
		}
	}
	if !c.keepFiles {
		errs = append(errs, os.RemoveAll(c.dir))
	}
	return errors.Join(errs...)
}

// pollUntil calls f repeatedly until it succeeds. On timeout it returns the last error of f,
// prefixed with the description.
func pollUntil(ctx context.Context, timeout time.Duration, description string, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := f(ctx)
		if err == nil {
			return nil
		}
		if serr := sleepUntil(ctx, time.Now().Add(pollInterval)); serr != nil {
			return fmt.Errorf("%s: %w", description, err)
		}
	}
}

// pollUntilOrMemberExits calls f repeatedly until it succeeds or the timeout passes. It fails at
// once if a member exits unexpectedly.
func (c *localCluster) pollUntilOrMemberExits(ctx context.Context, timeout time.Duration, description string, f func(context.Context) error) error {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	return pollUntil(ctx, timeout, description, func(ctx context.Context) error {
		for _, m := range c.members {
			if err := m.checkUnexpectedExit(); err != nil {
				abort()
				return err
			}
		}
		return f(ctx)
	})
}

// waitForVoters waits until the cluster has formed with n voters. Every running member must know
// the leader, and must have applied the cluster's first log entry.
func (c *localCluster) waitForVoters(ctx context.Context, n int, timeout time.Duration) error {
	return c.pollUntilOrMemberExits(ctx, timeout, fmt.Sprintf("wait for a cluster of %d", n), func(ctx context.Context) error {
		for _, m := range c.members {
			if m.cmd == nil {
				continue
			}
			st, err := m.fetchStatus(ctx)
			if err != nil {
				return err
			}
			voters := 0
			for _, other := range st.GetMembers() {
				if other.GetVoter() {
					voters++
				}
			}
			if st.GetLeaderId() == "" || voters != n {
				return fmt.Errorf("%s sees %d voters, want %d; its leader is %q", m.addr, voters, n, st.GetLeaderId())
			}
			if st.GetPrecision() == 0 {
				return fmt.Errorf("%s has not applied the bootstrap entry", m.addr)
			}
		}
		return nil
	})
}

// findLeader waits for a running leader and returns its process.
func (c *localCluster) findLeader(ctx context.Context) (leader *memberProcess, err error) {
	err = c.pollUntilOrMemberExits(ctx, clusterWaitTimeout, "wait for a leader", func(ctx context.Context) error {
		for _, m := range c.members {
			if m.cmd == nil {
				continue
			}
			st, err := m.fetchStatus(ctx)
			if err != nil {
				return err
			}
			for _, l := range c.members {
				if l.addr == st.GetLeaderAddress() && l.cmd != nil {
					leader = l
					return nil
				}
			}
		}
		return errors.New("no running member is the leader")
	})
	return leader, err
}

// findFollower returns a running member that is not the leader.
func (c *localCluster) findFollower(ctx context.Context) (*memberProcess, error) {
	leader, err := c.findLeader(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range c.members {
		if m != leader && m.cmd != nil {
			return m, nil
		}
	}
	return nil, errors.New("no follower is running")
}

// diskBytes returns the disk space of the largest state file, and of the largest data directory,
// among the members.
func (c *localCluster) diskBytes() (state, all int64, err error) {
	for _, m := range c.members {
		var sum int64
		err := filepath.WalkDir(m.dir, func(_ string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			info, err := d.Info()
			if errors.Is(err, fs.ErrNotExist) {
				return nil // the file was removed during the walk
			}
			if err != nil {
				return err
			}
			sum += allocatedBytes(info)
			if d.Name() == "state.db" {
				state = max(state, allocatedBytes(info))
			}
			return nil
		})
		if err != nil {
			return 0, 0, err
		}
		all = max(all, sum)
	}
	return state, all, nil
}
