package client

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	serverdiscovery "github.com/distributed-median-tracker/dmt/internal/server/discovery"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// wireTable holds the request sizes from the package documentation, by number of lognormal values
// in a bucket: for a single node, and per node in a process with a hundred.
var wireTable = []struct {
	values int
	alone  [4]int // at precision 5, 6, 7, 8
	each   [4]int
}{
	{10, [4]int{98, 100, 101, 102}, [4]int{26, 27, 28, 29}},
	{100, [4]int{140, 151, 164, 177}, [4]int{66, 78, 91, 103}},
	{1000, [4]int{218, 312, 389, 541}, [4]int{150, 225, 308, 437}},
	{10_000, [4]int{350, 563, 875, 1342}, [4]int{273, 447, 736, 1198}},
	{100_000, [4]int{505, 808, 1337, 2239}, [4]int{423, 702, 1208, 2069}},
}

// wireBounds holds the documented entropy bounds for wireTable.
var wireBounds = [4][5]int{ // one row per precision (5 to 8), one column per entry of wireTable
	{8, 39, 114, 212, 328}, {9, 51, 177, 362, 582}, {10, 63, 260, 603, 1019}, {12, 75, 359, 979, 1756},
}

// The test measures the request bodies, and logs them next to the raw size and the entropy bound.
func TestWire_BytesAreAsDocumented(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for k, line := range wireTable {
		nodes := 100
		if !testenv.Full() && line.values > 1000 {
			nodes = 1
		}
		values := wireValues(nodes, line.values)
		for i := range line.alone {
			alone := wireBytes(t, 5+i, values[:1])
			near := func(name string, got float64, want int) {
				if math.Abs(got-float64(want)) > 2+0.05*float64(want) {
					t.Errorf("%d values, precision %d, %s: %.0f bytes, documented are %d", line.values, 5+i, name, got, want)
				}
			}
			near("alone", alone, line.alone[i])
			bound := wireEntropy(5+i, line.values)
			near("bound", bound, wireBounds[i][k])
			if nodes == 1 {
				continue
			}
			each := wireBytes(t, 5+i, values) / 100
			near("each", each, line.each[i])
			t.Logf("%6d values, %6d bytes raw; precision %d: %4.0f bytes alone, %4.0f of each of 100, bound %4.0f",
				line.values, 8*line.values, 5+i, alone, each, bound)
		}
	}
}

// wireEntropy returns the entropy in bytes of the bin counts, modelled as Poisson counts of the
// known lognormal distribution. No encoding can be smaller, even without count, minimum, maximum,
// sum, names and time.
func wireEntropy(precision, values int) (bytes float64) {
	below := func(x float64) float64 { // returns the fraction of values below x
		return 0.5 * math.Erfc(-(math.Log(x)-math.Log(20000))/1.5/math.Sqrt2)
	}
	perOctave := float64(int(1) << precision)
	for i := -1.0; i < 40*perOctave; i++ {
		least, most := math.Floor(math.Exp2(i/perOctave))+1, math.Floor(math.Exp2((i+1)/perOctave))
		if least <= most { // skip bins that contain no integer
			bytes += poissonBits(float64(values)*(below(most+1)-below(least))) / 8
		}
	}
	return bytes
}

// poissonBits is the entropy of a Poisson distribution.
func poissonBits(mean float64) (bits float64) {
	if mean < 1e-12 {
		return 0
	}
	spread := 12*math.Sqrt(mean) + 20
	for k := math.Max(0, math.Floor(mean-spread)); k < mean+spread; k++ {
		gamma, _ := math.Lgamma(k + 1)
		if p := math.Exp(k*math.Log(mean) - mean - gamma); p > 0 {
			bits -= p * math.Log2(p)
		}
	}
	return bits
}

// wireHeaders holds the documented sizes in bytes of the HTTP headers of an ingest request and of
// the whole response, excluding TCP.
var wireHeaders = struct{ request, answer int }{201, 110}

// The test counts every byte on a real connection.
func TestWire_HeadersAreAsDocumented(t *testing.T) {
	f := newFakeCluster()
	_, handler := dmtv1connect.NewTrackerHandler(f)
	var in, out atomic.Int64
	node := fakeNode{cluster: f.id}
	srv := httptest.NewUnstartedServer(serverdiscovery.Wrap(node, attempt.Wrap(serverdiscovery.ListMembers(node, handler))))
	srv.Listener = countingListener{srv.Listener, &in, &out}
	srv.Start()
	defer srv.Close()
	c, err := New([]string{srv.Listener.Addr().String()}, Options{})
	if err != nil {
		t.Fatal(err)
	}
	rec := c.Recorder("web-001", RecorderOptions{})
	send := func() {
		rec.AddInts("latency_us", lognormal(1000, 1))
		flush(t, rec)
	}
	send() // the first flush also fetches the cluster's settings
	const requests = 20
	before := c.Stats()
	in.Store(0)
	out.Store(0)
	for range requests {
		send()
	}
	s := c.Stats()
	if s.Requests-before.Requests != requests {
		t.Fatalf("%d requests, want %d", s.Requests-before.Requests, requests)
	}
	request := (int(in.Load()) - int(s.BytesSent-before.BytesSent)) / requests
	response := int(out.Load()) / requests
	t.Logf("headers of a request %d bytes, a response %d bytes", request, response)
	if d := request - wireHeaders.request; d < -10 || d > 10 {
		t.Errorf("headers of a request take %d bytes, documented are %d", request, wireHeaders.request)
	}
	if d := response - wireHeaders.answer; d < -10 || d > 10 {
		t.Errorf("a response takes %d bytes, documented are %d", response, wireHeaders.answer)
	}
	mustClose(t, c)
}

type countingListener struct {
	net.Listener
	in, out *atomic.Int64
}

func (l countingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return countingConn{conn, l.in, l.out}, err
}

type countingConn struct {
	net.Conn
	in, out *atomic.Int64
}

func (c countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.in.Add(int64(n))
	return n, err
}

func (c countingConn) Write(p []byte) (int, error) {
	c.out.Add(int64(len(p))) // count before the write, so that the reader sees the total
	return c.Conn.Write(p)
}

// wireValues returns n lognormal values for each node.
func wireValues(nodes, n int) [][]int64 {
	rng := rand.New(rand.NewPCG(1, uint64(n)))
	byNode := make([][]int64, nodes)
	for i := range byNode {
		byNode[i] = make([]int64, n)
		for k := range n {
			byNode[i][k] = int64(math.Exp(math.Log(20000) + 1.5*rng.NormFloat64()))
		}
	}
	return byNode
}

// wireBytes sends one bucket for the given nodes, and returns the number of bytes sent.
func wireBytes(t *testing.T, precision int, byNode [][]int64) (sent float64) {
	synctest.Test(t, func(t *testing.T) {
		c, f, _ := newTestClient(t, Options{})
		f.precision = precision
		c.Recorder("warm", RecorderOptions{}).AddInt("warm", 1)
		flush(t, c) // makes the client fetch the precision
		before := c.Stats().BytesSent
		for i, values := range byNode {
			c.Recorder(fmt.Sprintf("web-%03d", i), RecorderOptions{}).AddInts("latency_us", values)
		}
		flush(t, c)
		sent = float64(c.Stats().BytesSent - before)
	})
	return sent
}

// fault is a network fault that affects one request.
type fault int

const (
	noFault          fault = iota
	lostRequest            // the request never arrives
	lostResponse           // the request arrives, but the response is lost
	hungRequest            // the request blocks until it times out
	slowRequest            // the request arrives late
	duplicateRequest       // the request arrives twice
)

// fakeNetwork is an HTTP client that routes requests to fake clusters by host, and injects faults.
type fakeNetwork struct {
	mu          sync.Mutex
	hosts       map[string]http.Handler
	chooseFault func(host, procedure string) fault // chooses the fault for a request; may be nil
	dialError   func(host string) error            // returns a dial error for a host; may be nil
	calls       []string                           // "host procedure" for each request
	sent        uint64                             // total size of request bodies in bytes
}

func newFakeNetwork(f *fakeCluster, hosts ...string) *fakeNetwork {
	w := &fakeNetwork{hosts: make(map[string]http.Handler)}
	for _, h := range hosts {
		w.serve(h, f)
	}
	return w
}

// newCurrentHandler serves h as a member of the current release.
func newCurrentHandler(h dmtv1connect.TrackerHandler) http.Handler {
	_, handler := dmtv1connect.NewTrackerHandler(h, connect.WithReadMaxBytes(api.MaxRequestBytes))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != dmtv1connect.TrackerIngestProcedure {
			w.Header().Set(release.Header, release.Current)
		}
		handler.ServeHTTP(w, r)
	})
}

func (w *fakeNetwork) serve(host string, h dmtv1connect.TrackerHandler) {
	w.serveHTTP(host, newCurrentHandler(h))
}

func (w *fakeNetwork) serveHTTP(host string, handler http.Handler) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hosts[host] = handler
}

var errFakeRefused = errors.New("wire: connection refused")

func (w *fakeNetwork) Do(r *http.Request) (*http.Response, error) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	procedure := r.URL.Path[strings.LastIndex(r.URL.Path, "/")+1:]
	w.mu.Lock()
	w.calls = append(w.calls, r.URL.Host+" "+procedure)
	w.sent += uint64(len(body))
	handler := w.hosts[r.URL.Host]
	injected := noFault
	if w.chooseFault != nil {
		injected = w.chooseFault(r.URL.Host, procedure)
	}
	w.mu.Unlock()
	if w.dialError != nil {
		if err := w.dialError(r.URL.Host); err != nil {
			return nil, err
		}
	}
	if handler == nil || injected == lostRequest {
		return nil, errFakeRefused
	}
	serve := func() *http.Response {
		again := r.Clone(r.Context())
		again.Body = io.NopCloser(bytes.NewReader(body))
		rec := httptest.NewRecorder()
		handler.ServeHTTP(rec, again)
		return rec.Result()
	}
	switch injected {
	case hungRequest:
		<-r.Context().Done()
		return nil, r.Context().Err()
	case lostResponse:
		serve()
		return nil, io.ErrUnexpectedEOF
	case slowRequest:
		select {
		case <-time.After(2 * time.Second):
		case <-r.Context().Done():
			serve() // the request arrives after the client has given up
			return nil, r.Context().Err()
		}
	case duplicateRequest:
		serve()
	}
	return serve(), nil
}

// callCount returns the number of requests to a host and procedure. An empty argument matches all.
func (w *fakeNetwork) callCount(host, procedure string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := 0
	for _, c := range w.calls {
		h, p, _ := strings.Cut(c, " ")
		if (host == "" || h == host) && (procedure == "" || p == procedure) {
			n++
		}
	}
	return n
}

func (w *fakeNetwork) setFaults(choose func(host, procedure string) fault) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.chooseFault = choose
}
