package bench

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
)

const (
	// faultPeriod is how long requests are sent after a fault. It must exceed the longest outage.
	faultPeriod = 12 * time.Second

	probeInterval = 100 * time.Millisecond
	probeTimeout  = 2 * time.Second

	haproxyConfig = `defaults
  mode http
  timeout connect 5s
  timeout client 1m
  timeout server 1m
listen dmt
  bind %s
  balance roundrobin
  option httpchk GET /readyz
  http-request del-header Keep-Alive
`
)

// BenchmarkFaults makes one of three members fail. It reports the seconds until HTTP writes and reads succeed again,
// those of the slowest "dmt add" and "dmt query", and how many of these commands failed. It needs strace and haproxy.
func BenchmarkFaults(b *testing.B) {
	for _, fault := range []string{"killed", "frozen", "hung-disk"} {
		for _, role := range []string{"leader", "follower"} {
			for _, path := range []string{"direct", "proxy"} {
				b.Run(fault+"/"+role+"/"+path, func(b *testing.B) { newProcessLab(b).measureFault(fault, role, path) })
			}
		}
	}
}

func (l processLab) measureFault(fault, role, path string) {
	cluster := l.startCluster(clusterSize)
	victim, err := cluster.findLeader(l.Context())
	l.check(err)
	healthy, err := cluster.findFollower(l.Context())
	l.check(err)
	if role == "follower" {
		victim, healthy = healthy, victim
	}

	httpAddr, commandAddrs := healthy.addr, strings.Join(cluster.addrs(), ",")
	if path == "proxy" {
		httpAddr = l.startHAProxy(cluster.addrs())
		commandAddrs = httpAddr
	}
	add := []string{"add", "m", "1", "--node", "n", "--addr", commandAddrs}
	l.check(runCommand(l.Context(), add...))

	l.injectFault(victim, fault)
	began := time.Now()

	var writes, reads time.Duration
	var adds, queries commandRuns
	var probing sync.WaitGroup
	probing.Go(func() {
		writes = l.measureOutage(began, httpAddr, "AddValues", `{"metric":"m","node":"n","values":[1]}`)
	})
	probing.Go(func() { reads = l.measureOutage(began, httpAddr, "Query", `{"metric":"m"}`) })
	probing.Go(func() { adds = l.runCommands(add...) })
	probing.Go(func() { queries = l.runCommands("query", "m", "--addr", commandAddrs) })
	probing.Wait()

	l.ReportMetric(writes.Seconds(), "writes-s")
	l.ReportMetric(reads.Seconds(), "reads-s")
	l.ReportMetric(adds.slowest.Seconds(), "add-s")
	l.ReportMetric(queries.slowest.Seconds(), "query-s")
	l.ReportMetric(float64(adds.failedCount), "failed-adds")
	l.ReportMetric(float64(queries.failedCount), "failed-queries")
}

func (l processLab) startHAProxy(members []string) (addr string) {
	addr = l.freeAddrs(1)[0]
	config := fmt.Appendf(nil, haproxyConfig, addr)
	for i, member := range members {
		config = fmt.Appendf(config, "  server m%d %s check inter 1s\n", i, member)
	}
	file := filepath.Join(l.TempDir(), "haproxy.cfg")
	l.check(os.WriteFile(file, config, 0o600))

	l.startServer(&memberProcess{name: "HAProxy", addr: addr, binary: "haproxy", flags: []string{"-f", file}}, "/readyz")
	time.Sleep(2 * time.Second) // until its first check has passed, a single failure marks a member as down
	return addr
}

func (l processLab) injectFault(m *memberProcess, fault string) {
	switch fault {
	case "killed":
		l.check(m.kill())
	case "frozen":
		l.check(m.cmd.Process.Signal(syscall.SIGSTOP))
	case "hung-disk":
		strace := exec.CommandContext(l.Context(), "strace", "-f", "-p", strconv.Itoa(m.cmd.Process.Pid),
			"-o", os.DevNull, "-e", "trace=fdatasync,fsync", "-e", "inject=fdatasync,fsync:delay_exit=100s")
		messages, err := strace.StderrPipe()
		l.check(err)
		l.check(strace.Start())
		l.Cleanup(func() { _ = strace.Wait() }) // the end of the context kills it

		message := make([]byte, 256)
		size, err := messages.Read(message)
		if !strings.Contains(string(message[:size]), "attached") {
			l.Fatalf("strace printed %q, %v; want it to attach", message[:size], err)
		}
	}
}

// measureOutage sends a request in each probeInterval, without retries. Of those after the last one that failed, it
// returns when the first succeeded.
func (l processLab) measureOutage(began time.Time, addr, method, body string) time.Duration {
	client := &http.Client{Timeout: probeTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	succeededAt := make([]time.Duration, faultPeriod/probeInterval) // 0 for a failure

	var sending sync.WaitGroup
	for i := range succeededAt {
		time.Sleep(time.Until(began.Add(time.Duration(i) * probeInterval)))
		sending.Go(func() {
			res, err := client.Post("http://"+addr+"/dmt.v1.Tracker/"+method, "application/json", strings.NewReader(body))
			if err == nil && res.Body.Close() == nil && res.StatusCode == http.StatusOK {
				succeededAt[i] = time.Since(began)
			}
		})
	}
	sending.Wait()

	for slices.Contains(succeededAt, 0) {
		succeededAt = succeededAt[1:]
	}
	if len(succeededAt) < 2*clusterSize { // a proxy must have tried each member
		l.Errorf("%s still fails %v after the fault", method, faultPeriod)
		return faultPeriod
	}
	return slices.Min(succeededAt)
}

// commandRuns summarises several runs of a command.
type commandRuns struct {
	slowest     time.Duration // including the runs that failed
	failedCount int
}

// runCommands starts a command once a second, six times. A failure does not fail the benchmark, because a proxy can
// send all attempts of a command to the failed member.
func (l processLab) runCommands(args ...string) commandRuns {
	ctx, cancel := context.WithTimeout(l.Context(), time.Minute)
	defer cancel()

	var durations [6]time.Duration
	var failedCount atomic.Int32
	var running sync.WaitGroup
	for i := range durations {
		running.Go(func() {
			began := time.Now()
			if err := runCommand(ctx, args...); err != nil {
				l.Log(err)
				failedCount.Add(1)
			}
			durations[i] = time.Since(began)
		})
		time.Sleep(time.Second)
	}
	running.Wait()
	return commandRuns{slices.Max(durations[:]), int(failedCount.Load())}
}
