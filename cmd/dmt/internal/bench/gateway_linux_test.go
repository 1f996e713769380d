package bench

import (
	"context"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
)

const gatewayRepeats = 30

// BenchmarkGatewayScaling measures gateways in front of 2, 4 and 16 clusters of one member with equal
// amounts of data. Each query has new gateways, so that the peak memory is its own, and asks them in turn.
func BenchmarkGatewayScaling(b *testing.B) {
	lab := newProcessLab(b)
	end := time.Now().Truncate(api.SendInterval)
	var clusters [][]string
	for i := range 16 {
		clusters = append(clusters, lab.startCluster(1).addrs())
		lab.fillCluster(clusters[i], i, end)
	}
	sizes := []int{2, 4, 16}
	for _, q := range []struct{ name, path string }{
		{"window", "/api/v1/query?" + url.Values{
			"query": {"histogram_quantile(0.99, sum(rate(latency[1h])))"}, "time": {fmt.Sprint(end.Unix())},
		}.Encode()},
		{"graph", graphPath("histogram_quantile(0.99, sum(rate(latency[5m])))", end, time.Hour)},
		{"graph by route", graphPath("histogram_quantile(0.99, sum by (route) (rate(latency[5m])))", end, time.Hour)},
	} {
		var gateways []*memberProcess
		var idleKiB []float64
		for i, n := range sizes {
			gateways = append(gateways, lab.startGateway(clusters[:n]))
			idleKiB = append(idleKiB, lab.peakResidentKiB(gateways[i]))
			lab.queryPromQL(gateways[i].addr, q.path) // opens the connections
		}
		const received = "dmt_gateway_received_bytes_total"
		used, bytesBefore := make([]time.Duration, len(sizes)), make([]float64, len(sizes))
		for i, g := range gateways {
			bytesBefore[i] = lab.sumCounter(g, received)
		}
		for range gatewayRepeats {
			for i, g := range gateways {
				before := lab.cpuTime(g)
				lab.queryPromQL(g.addr, q.path)
				used[i] += lab.cpuTime(g) - before
			}
		}
		for i, g := range gateways {
			fmt.Printf("%s, %d clusters: %.1f ms of CPU, %.1f KB received, %.0f MiB resident at the peak and %.0f MiB before\n",
				q.name, sizes[i], used[i].Seconds()*1000/gatewayRepeats, (lab.sumCounter(g, received)-bytesBefore[i])/1000/gatewayRepeats,
				lab.peakResidentKiB(g)/1024, idleKiB[i]/1024)
			lab.check(g.kill())
		}
	}
}

// processLab runs clusters, gateways and agents as child processes until the end of a benchmark.
type processLab struct{ *testing.B }

func newProcessLab(b *testing.B) processLab {
	if *binariesFlag == "" {
		b.Skip("needs -dmt")
	}
	b.ReportMetric(0, "ns/op")
	return processLab{b}
}

func (l processLab) check(err error) {
	l.Helper()
	if err != nil {
		l.Fatal(err)
	}
}

func (l processLab) freeAddrs(n int) []string {
	addrs, err := loopback.FreeAddrs(n)
	l.check(err)
	return addrs
}

func (l processLab) startCluster(size int, flags ...string) *localCluster {
	c := &localCluster{opts: &options{retention: "standard", precision: 7}, dir: l.TempDir()}
	l.Cleanup(func() { l.check(c.close()) })
	addrs := l.freeAddrs(size)
	for _, addr := range addrs {
		m := c.addMember(addr)
		m.binary, m.flags = *binariesFlag, append(m.flags, flags...)
		if size > 1 {
			m.flags = append(m.flags, "--join", strings.Join(addrs, ","), "--bootstrap-expect", fmt.Sprint(size))
		}
		l.check(m.start())
	}
	l.check(c.waitForVoters(l.Context(), size, clusterWaitTimeout))
	return c
}

// startServer starts a process, and waits until it responds at readyPath.
func (l processLab) startServer(p *memberProcess, readyPath string) *memberProcess {
	l.check(p.start())
	l.Cleanup(func() { l.check(p.kill()) })
	l.check(pollUntil(l.Context(), clusterWaitTimeout, "wait for "+p.name, func(ctx context.Context) error {
		_, err := fetchText(ctx, p.addr, readyPath)
		return err
	}))
	return p
}

func (l processLab) startGateway(clusters [][]string, flags ...string) *memberProcess {
	addr := l.freeAddrs(1)[0]
	flags = append([]string{"gateway", "--addr", addr}, flags...)
	for i, addrs := range clusters {
		flags = append(flags, "--cluster", fmt.Sprintf("c%d=%s", i, strings.Join(addrs, ",")))
	}
	return l.startServer(&memberProcess{name: "gateway", addr: addr, binary: *binariesFlag, flags: flags}, "/metrics")
}

func (l processLab) newClient(addrs ...string) *client.Client {
	c, err := client.New(addrs, client.Options{})
	l.check(err)
	l.Cleanup(func() { _ = c.Close(l.Context()) }) // all values have been flushed
	return c
}

// fillCluster adds 70 minutes of lognormal values: 100 in each bucket, for 8 routes on 5 nodes.
func (l processLab) fillCluster(addrs []string, number int, end time.Time) {
	c, random := l.newClient(addrs...), rand.New(rand.NewPCG(1, uint64(number)))
	for node := range 5 {
		recorder := c.Recorder(fmt.Sprintf("node-%d-%d", number, node), client.RecorderOptions{})
		for route := range 8 {
			handle := recorder.Metric(fmt.Sprintf(`latency{route="/r%d"}`, route))
			for t := end.Add(-70 * time.Minute); t.Before(end); t = t.Add(api.SendInterval) {
				for range 100 {
					handle.AddIntAt(t, int64(20_000*math.Exp(random.NormFloat64())))
				}
			}
		}
		l.check(c.Flush(l.Context()))
	}
}

func (l processLab) cpuTime(processes ...*memberProcess) (sum time.Duration) {
	for _, p := range processes {
		used, err := processCPU(p.cmd.Process.Pid)
		l.check(err)
		sum += used
	}
	return sum
}

func (l processLab) peakResidentKiB(p *memberProcess) (size float64) {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", p.cmd.Process.Pid))
	l.check(err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, err = fmt.Sscan(rest, &size)
	l.check(err)
	return size
}

// sumCounter returns the sum of all series of a counter in the /metrics of p.
func (l processLab) sumCounter(p *memberProcess, name string) (sum float64) {
	text, err := fetchText(l.Context(), p.addr, "/metrics")
	l.check(err)
	for line := range strings.SplitSeq(text, "\n") {
		if strings.HasPrefix(line, name+"{") {
			value, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			l.check(err)
			sum += value
		}
	}
	return sum
}

// queryPromQL returns a response that has at least one series.
func (l processLab) queryPromQL(addr, path string) string {
	l.Helper()
	text, err := fetchText(l.Context(), addr, path)
	l.check(err)
	if !strings.Contains(text, `"metric"`) {
		l.Fatalf("GET %s returns no series: %s", path, text)
	}
	return text
}

func fetchText(ctx context.Context, addr, path string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+path, nil)
	if err != nil {
		return "", err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", path, res.Status, body)
	}
	return string(body), err
}

// graphPath returns the request for a graph with steps of 15 s.
func graphPath(expr string, end time.Time, length time.Duration) string {
	return "/api/v1/query_range?" + url.Values{
		"query": {expr}, "start": {fmt.Sprint(end.Add(-length).Unix() + 15)}, "end": {fmt.Sprint(end.Unix())}, "step": {"15"},
	}.Encode()
}
