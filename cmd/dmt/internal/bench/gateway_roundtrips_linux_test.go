package bench

import (
	"fmt"
	"io"
	"net"
	"os/exec"
	"slices"
	"sync"
	"testing"
	"time"
)

const gatewayRoundTrip = 80 * time.Millisecond

// BenchmarkGatewayRoundTrips counts the sequential round trips of graphs that end now, on warm connections to
// four distant clusters. An hour begins before their first value, so an upstream supplies a part of that graph.
func BenchmarkGatewayRoundTrips(b *testing.B) {
	if *prometheusFlag == "" {
		b.Skip("needs -prometheus")
	}
	lab, link := newProcessLab(b), new(distantLink)
	var members []string
	var proxies [][]string
	for i := range hashmodClusters {
		members = append(members, lab.startCluster(1).addrs()[0])
		proxies = append(proxies, []string{link.startProxy(lab, members[i])})
	}
	prometheusAddr := lab.freeAddrs(1)[0]
	lab.startPrometheus(prometheusAddr, 20, members)
	time.Sleep(6*time.Minute + 30*time.Second) // a graph of one minute then needs no older values

	measure := func(description string, query func()) {
		var trips []int
		var durations []time.Duration
		query()
		for range 9 {
			before, began := link.completed(), time.Now()
			query()
			trips, durations = append(trips, link.completed()-before), append(durations, time.Since(began))
		}
		fmt.Printf("%s: round trips %v, at best %d ms\n", description, trips, slices.Min(durations).Milliseconds())
	}
	plain, withUpstream := lab.startGateway(proxies), lab.startGateway(proxies, "--prometheus-upstream", "http://"+prometheusAddr)
	for name := range hashmodRoutes {
		expr := "histogram_quantile(0.99, sum by (le) (rate(" + name + "_bucket[5m])))"
		for _, length := range []time.Duration{time.Minute, time.Hour} {
			for _, g := range []*memberProcess{plain, withUpstream} {
				measure(fmt.Sprintf("%s over %v, upstream %t", name, length, g == withUpstream), func() {
					lab.queryPromQL(g.addr, graphPath(expr, time.Now(), length))
				})
			}
		}
		measure("dmt query "+name, func() {
			lab.check(exec.CommandContext(b.Context(), *binariesFlag, "query", name+"{*}", "--last", "1h", "--step", "10s", "--addr", plain.addr).Run())
		})
	}
}

// distantLink is a set of TCP proxies that add gatewayRoundTrip, without limiting the throughput. It numbers each
// request one above the highest whose response has been delivered, which counts sequential round trips however busy
// the machine is. Unrelated calls, such as health checks, can only raise the count.
type distantLink struct {
	mu        sync.Mutex // guards delivered, and the number of each connection's request
	delivered int
}

func (d *distantLink) completed() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.delivered
}

// startProxy returns the address of a new proxy for target.
func (d *distantLink) startProxy(lab processLab, target string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	lab.check(err)
	lab.Cleanup(func() { lab.check(listener.Close()) })
	go func() {
		for {
			in, err := listener.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("tcp", target)
			if err != nil {
				_ = in.Close() // the gateway sees an unavailable member
				continue
			}
			number := 0
			go d.copyDelayed(out, in, func() { number = d.delivered + 1 }, func() {})
			go d.copyDelayed(in, out, func() {}, func() { d.delivered = max(d.delivered, number) })
		}
	}()
	return listener.Addr().String()
}

// copyDelayed delays all bytes by half a round trip. It calls afterRead and beforeWrite with d.mu held.
func (d *distantLink) copyDelayed(dst io.WriteCloser, src io.Reader, afterRead, beforeWrite func()) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, 1024)
	defer close(chunks)
	go func() {
		defer dst.Close()
		for c := range chunks {
			time.Sleep(time.Until(c.due))
			d.mu.Lock()
			beforeWrite()
			d.mu.Unlock()
			_, _ = dst.Write(c.data) // the opposite direction notices a broken connection
		}
	}()
	for buf := make([]byte, 64<<10); ; {
		size, err := src.Read(buf)
		if err != nil {
			return
		}
		d.mu.Lock()
		afterRead()
		d.mu.Unlock()
		chunks <- chunk{slices.Clone(buf[:size]), time.Now().Add(gatewayRoundTrip / 2)}
	}
}
