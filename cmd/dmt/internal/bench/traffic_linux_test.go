package bench

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// trafficPeriod is a multiple of each flush interval.
	trafficPeriod = 10 * time.Minute

	// segmentHeaderBytes is the size of the headers of IPv4 and of TCP with timestamps.
	segmentHeaderBytes = 52
)

// BenchmarkTraffic reports the bytes that an agent sends and receives in a day, with TLS and a token, and its resident
// peak. All cases run at once in real time, which takes up to 16 minutes.
func BenchmarkTraffic(b *testing.B) {
	lab := newProcessLab(b)
	connectionFlags := lab.startSecureMember()

	var agents []*memberProcess
	for _, shape := range []struct{ metrics, rate int }{{1, 1}, {1, 100}, {20, 1}, {20, 100}} {
		for _, interval := range []string{"10s", "1m", "5m"} {
			agent := &memberProcess{
				name:   fmt.Sprintf("%dx%d/%s", shape.metrics, shape.rate, interval),
				binary: *binariesFlag,
				flags:  []string{"agent", "--node", fmt.Sprint("web-", len(agents)), "--flush-every", interval},
			}
			lab.check(agent.start(connectionFlags...))
			b.Cleanup(func() { lab.check(agent.kill()) })
			go writeValues(b.Context(), agent.stdin.(io.Writer), shape.metrics, shape.rate)
			agents = append(agents, agent)
		}
	}

	// An agent flushes within a tenth of its interval after each multiple of it. So at this time, all have connected,
	// and none is sending.
	time.Sleep(time.Until(time.Now().Add(5*time.Minute + 15*time.Second).Truncate(5 * time.Minute).Add(45 * time.Second)))
	before := make([]connectionUsage, len(agents))
	for i, agent := range agents {
		before[i] = lab.readConnection(agent)
	}
	time.Sleep(trafficPeriod)

	for i, agent := range agents {
		after := lab.readConnection(agent)
		if after.socket != before[i].socket {
			b.Fatalf("%s has reconnected, so some of its bytes were not counted", agent.name)
		}
		b.ReportMetric(float64(after.sizeBytes-before[i].sizeBytes)*float64(24*time.Hour/trafficPeriod)/1e6, agent.name+"-MB/day")
		b.ReportMetric(lab.peakResidentKiB(agent)/1024, agent.name+"-MiB")
	}
}

// startSecureMember starts a member with TLS and tokens, and returns the flags with which a client may write to it.
func (l processLab) startSecureMember() []string {
	dir, addr := l.TempDir(), l.freeAddrs(1)[0]
	host, _, _ := strings.Cut(addr, ":")
	path := func(name string) string { return filepath.Join(dir, name) }
	l.check(runCommand(l.Context(), "cert", "authority", "--dir", dir))
	l.check(runCommand(l.Context(), "cert", "member", host, "--dir", dir))

	member := &memberProcess{name: "member", addr: addr, binary: *binariesFlag, flags: []string{
		"bench", "member", "--id", "a", "--dir", path("data"), "--addr", addr,
		"--ca", path("ca.crt"), "--cert", path(host + ".crt"), "--key", path(host + ".key"),
	}}
	l.check(member.start())
	l.Cleanup(func() { l.check(member.kill()) })

	l.check(pollUntil(l.Context(), clusterWaitTimeout, "create a token", func(ctx context.Context) error {
		return runCommand(ctx, "token", "reset", "--dir", path("data"), "--save", path("token"))
	}))
	return []string{"--addr", addr, "--ca", path("ca.crt"), "--token-file", path("token")}
}

// runCommand runs the measured binary.
func runCommand(ctx context.Context, args ...string) error {
	if output, err := exec.CommandContext(ctx, *binariesFlag, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("dmt %q: %w: %s", args, err, output)
	}
	return nil
}

// writeValues writes rate lognormal integers a second for each metric, until ctx ends or the agent exits.
func writeValues(ctx context.Context, agent io.Writer, metrics, rate int) {
	random := rand.New(rand.NewPCG(1, 1))
	for next := time.Now(); sleepUntil(ctx, next) == nil; next = next.Add(time.Second) {
		var lines []byte
		for i := range metrics * rate {
			lines = fmt.Appendf(lines, "latency_%d_us %d\n", i%metrics, int64(math.Exp(10+random.NormFloat64())))
		}
		if _, err := agent.Write(lines); err != nil {
			return
		}
	}
}

type connectionUsage struct {
	socket    string // its name in /proc, which includes the inode
	sizeBytes uint64 // in both directions, with the headers of all segments
}

// readConnection returns the kernel's counters for the only TCP connection of a child process. Unlike a proxy that
// counts bytes, they include acknowledgements and keep-alives.
func (l processLab) readConnection(p *memberProcess) connectionUsage {
	l.check(p.checkUnexpectedExit())
	process, err := unix.PidfdOpen(p.cmd.Process.Pid, 0)
	l.check(err)
	defer unix.Close(process)

	links, err := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", p.cmd.Process.Pid))
	l.check(err)

	var found []connectionUsage
	for _, link := range links {
		number, err := strconv.Atoi(filepath.Base(link))
		l.check(err)
		file, err := unix.PidfdGetfd(process, number, 0)
		l.check(err)
		info, err := unix.GetsockoptTCPInfo(file, unix.IPPROTO_TCP, unix.TCP_INFO)
		l.check(unix.Close(file))
		if err != nil {
			continue // the file is not a TCP socket
		}

		socket, err := os.Readlink(link)
		l.check(err)
		headerBytes := segmentHeaderBytes * uint64(info.Segs_out+info.Segs_in)
		found = append(found, connectionUsage{socket, info.Bytes_sent + info.Bytes_received + headerBytes})
	}
	if len(found) != 1 {
		l.Fatalf("%s has %d connections, want 1; its stderr: %s", p.name, len(found), p.stderr)
	}
	return found[0]
}
