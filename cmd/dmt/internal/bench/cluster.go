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
	"github.com/distributed-median-tracker/dmt/internal/loopback"
)

const (
	clusterSize = 3

	// patience bounds the wait for a member or an election.
	patience  = 30 * time.Second
	pollEvery = 5 * time.Millisecond
)

// cluster is a cluster of processes in a temporary directory.
type cluster struct {
	args    *options
	dir     string
	members []*process
	profile string // directory for a CPU profile of each member's whole run; empty for none
	keep    bool   // close leaves the files

	prometheus bool // the only process is a Prometheus server
}

// startCluster starts the members and waits until all of them vote.
func startCluster(ctx context.Context, a *options) (*cluster, error) {
	dir, err := os.MkdirTemp(a.dir, "dmt-bench-")
	if err != nil {
		return nil, err
	}
	c := &cluster{args: a, dir: dir, profile: a.cpuProfile}
	if err := c.form(ctx); err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

func (c *cluster) form(ctx context.Context) error {
	addrs, err := loopback.FreeAddrs(clusterSize)
	if err != nil {
		return err
	}
	for _, addr := range addrs {
		m := c.place(addr)
		m.flags = append(m.flags, "--join", strings.Join(addrs, ","), "--bootstrap-expect", fmt.Sprint(clusterSize))
		if err := m.start(); err != nil {
			return err
		}
	}
	return c.waitVoters(ctx, clusterSize, patience)
}

// place makes room for a member at addr.
func (c *cluster) place(addr string) *process {
	name := member.Name(len(c.members))
	m := &process{name: name, addr: addr, dir: filepath.Join(c.dir, name)}
	m.flags = []string{
		"bench", "member", "--id", name, "--dir", m.dir, "--addr", addr, "--log-level", "warn",
		"--retention", c.args.retention, "--precision", fmt.Sprint(c.args.precision),
	}
	if c.profile != "" {
		m.flags = append(m.flags, "--cpu-profile", filepath.Join(c.profile, name+".cpu"))
	}
	c.members = append(c.members, m)
	return m
}

func (c *cluster) addrs() []string {
	var addrs []string
	for _, m := range c.members {
		addrs = append(addrs, m.addr)
	}
	return addrs
}

// close ends all processes, and removes their files unless they are to be kept. Members
// whose profile or files are wanted stop cleanly; the others are killed.
func (c *cluster) close() error {
	var errs []error
	for _, m := range c.members {
		if c.profile != "" || c.keep {
			errs = append(errs, m.stop())
		} else {
			errs = append(errs, m.kill())
		}
	}
	if !c.keep {
		errs = append(errs, os.RemoveAll(c.dir))
	}
	return errors.Join(errs...)
}

// until repeats f until it succeeds, and says what was missing when it does not
// in time.
func until(ctx context.Context, within time.Duration, what string, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	for {
		err := f(ctx)
		if err == nil {
			return nil
		}
		if serr := sleepUntil(ctx, time.Now().Add(pollEvery)); serr != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
}

// await is until, but fails as soon as a member exits unexpectedly.
func (c *cluster) await(ctx context.Context, within time.Duration, what string, f func(context.Context) error) error {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	return until(ctx, within, what, func(ctx context.Context) error {
		for _, m := range c.members {
			if err := m.exitError(); err != nil {
				abort()
				return err
			}
		}
		return f(ctx)
	})
}

// waitVoters waits until every member sees a leader and so many votes, and has applied the
// entry that forms the cluster.
func (c *cluster) waitVoters(ctx context.Context, n int, within time.Duration) error {
	return c.await(ctx, within, fmt.Sprintf("a cluster of %d", n), func(ctx context.Context) error {
		for _, m := range c.members {
			if m.cmd == nil {
				continue
			}
			st, err := m.status(ctx)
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
				return fmt.Errorf("%s counts %d votes of %d, leader %q", m.addr, voters, n, st.GetLeaderId())
			}
			if st.GetPrecision() == 0 {
				return fmt.Errorf("%s has not applied the first entry", m.addr)
			}
		}
		return nil
	})
}

// leader returns the member that leads.
func (c *cluster) leader(ctx context.Context) (leader *process, err error) {
	err = c.await(ctx, patience, "leader", func(ctx context.Context) error {
		for _, m := range c.members {
			if m.cmd == nil {
				continue
			}
			st, err := m.status(ctx)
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
		return errors.New("nobody leads")
	})
	return leader, err
}

// follower returns a member that does not lead.
func (c *cluster) follower(ctx context.Context) (*process, error) {
	leader, err := c.leader(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range c.members {
		if m != leader && m.cmd != nil {
			return m, nil
		}
	}
	return nil, errors.New("no follower")
}

// diskBytes returns what the files of the greatest member take, its database
// alone or all of them.
func (c *cluster) diskBytes() (state, all int64, err error) {
	for _, m := range c.members {
		var sum int64
		err := filepath.WalkDir(m.dir, func(_ string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			info, err := d.Info()
			if errors.Is(err, fs.ErrNotExist) {
				return nil // removed meanwhile
			}
			if err != nil {
				return err
			}
			sum += onDisk(info)
			if d.Name() == "state.db" {
				state = max(state, onDisk(info))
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
