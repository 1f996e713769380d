//go:build stack && linux

package stacktest

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	promclient "github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

var previousFlag = flag.String("dmt.previous", os.Getenv("DMT_TEST_PREVIOUS"), "in TestRollback: absolute path of the binary of the previous release")

// Three members of the previous release are upgraded with --hold-upgrade and rolled back, one at a time and under
// writes. Each release restores a backup of the other. A last upgrade without the flag enables the new format.
func TestRollback_KeepsEveryValue(t *testing.T) {
	previous, current := *previousFlag, "dmt"
	if previous == "" {
		t.Skip("needs -dmt.previous")
	}
	t.Parallel()
	if version := readVersion(t, previous); version == readVersion(t, current) {
		t.Fatalf("both binaries are %s, want two releases", version)
	}

	// The archive begins at 1,024 idle label sets. Those of the last slice of an import are not idle yet.
	history := rollOuts{name: "imported", days: 4, histograms: 600, scrapes: 3, interval: time.Minute, isClassic: true}
	source := startPrometheusWith(t, history)

	r := &rollback{
		cluster: startClusterOf(t, previous),
		want:    make(map[string]uint64),
		scraped: promclient.NewHistogram(promclient.HistogramOpts{Name: "scraped", Buckets: promclient.DefBuckets, NativeHistogramBucketFactor: 1.1}),
	}
	r.waitForLeader(1)
	r.replaceMembers(previous, current, holdFlag)

	leader, _ := r.waitForLeader(1)
	if out, err := history.importCommand(source.process, leader).CombinedOutput(); err != nil {
		t.Fatalf("import: %v\n%s", err, out)
	}
	r.want[history.name] = history.values()
	r.archiveHistory()
	r.checkRestore(current, previous)

	r.replaceMembers(current, previous)
	r.checkRestore(previous, current)

	for _, m := range r.members {
		m.stop()
		r.run(previous, "verify", "--dir", filepath.Join(m.dir, "dmt-data"))
		m.start()
		m.callUntilOK(http.MethodGet, "/readyz", "")
	}

	r.replaceMembers(previous, current)
	for _, m := range r.members {
		m.stop()
		path := filepath.Join(m.dir, "dmt-data", "group-0", "state.db")
		if state, err := storage.VerifyFile(path); err != nil || state.Cluster.Format != storage.LatestClusterFormat() {
			t.Errorf("%s has the format %d, %v, want the latest", m.name, state.Cluster.Format, err)
		}
	}
}

// holdFlag keeps the way back open.
const holdFlag = "--hold-upgrade"

// readVersion returns the name and release of a binary, without its Go version and platform.
func readVersion(t *testing.T, binary string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), binary, "version").Output()
	if err != nil {
		t.Fatalf("%s version: %v", binary, err)
	}

	version, _, _ := strings.Cut(string(out), " go")
	return version
}

// rollback is a cluster whose members change their release.
type rollback struct {
	*cluster
	want    map[string]uint64 // number of values by metric name
	scraped promclient.Histogram
}

// replaceMembers moves all members from one binary to another, which gets the flags. At each mix of releases, both
// lead once.
func (r *rollback) replaceMembers(from, to string, flags ...string) {
	stopWriters := r.startWriters()
	defer stopWriters()

	for i, m := range r.members {
		r.lead(m, to)

		// After a kill, the other release replays the log, which ends with a delete.
		if i == 1 {
			m.stop()
		} else {
			m.kill()
		}
		spool := r.fillSpool(from, m.addr)

		m.args[0] = to
		m.args = append(slices.DeleteFunc(m.args, func(arg string) bool { return arg == holdFlag }), flags...)
		m.start()
		m.callUntilOK(http.MethodGet, "/readyz", "")
		r.run(to, "agent", "--metric", "spooled", "--spool", spool, "--addr", m.addr)

		r.lead(m, from)
		r.run(to, "verify", "--addr", m.addr)
	}

	stopWriters()
	r.checkCounts(r.members...)
}

// lead makes m the leader, and adds and deletes values there with the commands of binary.
func (r *rollback) lead(m *process, binary string) {
	waitFor(r.t, "the leadership of "+m.name, func() error {
		r.waitForLeader(1)
		return exec.CommandContext(r.t.Context(), binary, "transfer", m.name, "--addr", m.addr).Run()
	})
	time.Sleep(3 * time.Second) // lets several scrapes reach this leader

	r.run(binary, "add", "added", "1", "2", "--node", "kept", "--addr", m.addr)
	r.run(binary, "add", "added", "3", "--node", "deleted", "--addr", m.addr)
	r.run(binary, "delete", "added", "--node", "deleted", "--yes", "--addr", m.addr)
	r.want["added"] += 2
}

// archiveHistory restarts each member, because a clean stop archives at once. A running member may take minutes.
func (r *rollback) archiveHistory() {
	r.checkCounts(r.members...) // a follower may not have applied the whole history yet

	for _, m := range r.members {
		m.stop()
		m.start()
		m.callUntilOK(http.MethodGet, "/readyz", "")
		if m.sumMetric("dmt_store_archived_label_sets") == 0 {
			r.t.Fatalf("%s has no archived label sets, want some for the other release to read", m.name)
		}
	}
	r.waitForLeader(1)
}

// fillSpool returns the spool of an agent that could not reach a stopped member.
func (r *rollback) fillSpool(binary, stoppedAddr string) string {
	dir := r.t.TempDir()
	agent := exec.CommandContext(r.t.Context(), binary, "agent", "--metric", "spooled", "--spool", dir, "--addr", stoppedAddr, "--timeout", "1s")
	agent.Stdin = strings.NewReader("5\n6\n7\n")
	_ = agent.Run() // it reports the unsent values, and checkCounts finds any that are lost

	r.want["spooled"] += 3
	return dir
}

// startWriters sends values with the Go client and by remote write. The returned function is
// idempotent. It waits for the last acknowledgements, and adds the values to r.want.
func (r *rollback) startWriters() (stop func()) {
	ctx, cancel := context.WithCancel(r.t.Context())
	var writers sync.WaitGroup
	var recorded, scraped uint64

	writers.Go(func() {
		recorder := r.client.Recorder("web-1", client.RecorderOptions{})
		for ctx.Err() == nil {
			recorder.AddInt("recorded", int64(recorded))
			recorded++

			flushCtx, cancel := context.WithTimeout(r.t.Context(), waitTimeout)
			err := r.client.Flush(flushCtx)
			cancel()
			if err != nil {
				r.t.Errorf("Flush: %v", err)
				return
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	writers.Go(func() {
		for ctx.Err() == nil {
			var err error
			if scraped, err = r.sendScrape(); err != nil {
				r.t.Errorf("remote write: %v", err)
				return
			}
			for v := range valuesPerScrape {
				r.scraped.Observe(float64(v))
			}
			time.Sleep(time.Second)
		}
	})

	return sync.OnceFunc(func() {
		cancel()
		writers.Wait()
		r.want["recorded"] += recorded
		r.want["native"], r.want["classic"] = scraped, scraped
	})
}

// sendScrape sends r.scraped in both forms to the first member that accepts it, and returns its count.
func (r *rollback) sendScrape() (count uint64, err error) {
	var m dto.Metric
	if err := r.scraped.Write(&m); err != nil {
		return 0, err
	}

	now := time.Now()
	series := writetest.Classic("classic", now, m.Histogram, "instance", "web-1")
	series = append(series, writetest.Histogram(writetest.Labels("__name__", "native", "instance", "web-1"), now, m.Histogram))

	for attempt := 0; time.Since(now) < waitTimeout; attempt++ {
		if err = r.members[attempt%len(r.members)].tryRemoteWrite(writetest.Compressed(series...)); err == nil {
			break
		}
		time.Sleep(pollInterval)
	}
	return m.Histogram.GetSampleCount(), err
}

// checkRestore takes a backup with the binary that the cluster runs, and restores and serves it with
// the other. A member of the first then joins, which needs a snapshot.
func (r *rollback) checkRestore(running, other string) {
	backup, dir := filepath.Join(r.t.TempDir(), "backup.db"), r.t.TempDir()
	r.run(running, "backup", backup, "--addr", r.members[0].addr)
	r.run(other, "restore", backup, "--dir", dir, "--new-cluster")

	addrs := freeAddrs(r.t, 2)
	serve := func(name, binary, addr string, flags ...string) *process {
		args := []string{binary, "serve", "--addr", addr, "--min-free-disk", "0", "--max-round-trip", "250ms"}
		if binary != *previousFlag {
			args = append(args, holdFlag)
		}
		p := startProcess(r.t, name, addr, slices.Concat(args, flags)...)
		p.callUntilOK(http.MethodGet, "/readyz", "")
		return p
	}
	restored := serve("restored", other, addrs[0], "--dir", dir)
	defer restored.kill()
	joined := serve("joined", running, addrs[1], "--id", "joined", "--join", restored.addr)
	defer joined.kill()

	r.checkCounts(restored, joined)
	r.run(other, "verify", "--addr", restored.addr)
}

// checkCounts waits until each member's own state has exactly the expected values.
func (r *rollback) checkCounts(members ...*process) {
	for _, m := range members {
		c, err := client.New([]string{m.addr}, client.Options{NoDiscovery: true})
		if err != nil {
			r.t.Fatal(err)
		}

		for name, want := range r.want {
			waitFor(r.t, "the count of "+name+" at "+m.name, func() error {
				answer, err := c.Query(r.t.Context(), window.Query{Metric: window.Metric(name + "{*}"), Read: window.Stale})
				if err == nil && answer.Count() != want {
					return fmt.Errorf("%d values, want %d", answer.Count(), want)
				}
				return err
			})
		}
		c.Close(r.t.Context())
		r.t.Logf("%s runs %s and has %v", m.name, m.args[0], r.want)
	}
}

// run runs a command, which must succeed.
func (r *rollback) run(binary string, args ...string) {
	r.t.Helper()
	if out, err := exec.CommandContext(r.t.Context(), binary, args...).CombinedOutput(); err != nil {
		r.t.Fatalf("%s %s: %v\n%s", binary, strings.Join(args, " "), err, out)
	}
}
