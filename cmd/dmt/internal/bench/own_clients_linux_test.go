package bench

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var (
	binariesFlag = flag.String("dmt", "", "absolute path of the dmt binary to measure; BenchmarkOwnClients and BenchmarkDrill take several, separated by commas")
	nodesFlag    = flag.Int("nodes", 50_000, "in BenchmarkOwnClients: number of nodes")
	roundsFlag   = flag.Int("rounds", 6, "in BenchmarkOwnClients: number of measured intervals of ten seconds")
	proxiedFlag  = flag.Bool("proxied", false, "in BenchmarkOwnClients: the nodes share 1,000 connections, as behind a proxy")
	profileFlag  = flag.String("member-profile", "", "in BenchmarkOwnClients: directory for a CPU profile of the member")
)

const (
	valuesPerNodeAndRound = 50
	maxClockSkew          = 5 * time.Millisecond

	// maxSimulatedRequests bounds the concurrent requests, and with them the simulation's open files.
	maxSimulatedRequests = 1000
)

// BenchmarkOwnClients measures one member with default settings under nodes that each send one sketch
// every ten seconds. Each node has its own producer, source address and connection, and the requests and
// timing of package client. Real clients would take more CPU time and memory than the member.
func BenchmarkOwnClients(b *testing.B) {
	if *binariesFlag == "" {
		b.Skip("needs -dmt")
	}
	for binary := range strings.SplitSeq(*binariesFlag, ",") {
		b.Run(filepath.Base(binary), func(b *testing.B) { measureOwnClients(b, binary, *nodesFlag, *roundsFlag) })
	}
}

func measureOwnClients(b *testing.B, binary string, nodes, rounds int) {
	check := func(err error) {
		b.Helper()
		if err != nil {
			b.Fatal(err)
		}
	}
	cluster := &localCluster{opts: &options{retention: "standard", precision: 7}, dir: b.TempDir(), cpuProfileDir: *profileFlag}
	defer func() { check(cluster.close()) }()
	check(cluster.startSingleMember(b.Context(), binary))
	cpuTime := func() time.Duration {
		used, err := processCPU(cluster.members[0].cmd.Process.Pid)
		check(err)
		return used
	}
	emptyBytes := cluster.maxMemberMemory().anonymousBytes
	stopWatching := sync.OnceValue((&scenarioRun{localCluster: cluster}).watchMemory())
	defer stopWatching()

	// The nodes start during one further round, which is not measured.
	began := time.Now().Truncate(api.SendInterval).Add(api.SendInterval)
	ctx, cancel := context.WithTimeout(b.Context(), time.Duration(rounds)*api.SendInterval+2*time.Minute)
	defer cancel()
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // leaves more CPU time to the member
	sim := &nodeSimulation{addr: cluster.addrs()[0], began: began, rounds: 1 + rounds}
	finished := make(chan error, 1)
	go func() { finished <- sim.run(ctx, nodes) }()
	time.Sleep(time.Until(began.Add(api.SendInterval)))
	cpuBefore, ackedBefore, dialsBefore := cpuTime(), sim.acked.Load(), sim.dials.Load()
	cpuBySecond, last := make([]time.Duration, api.SendInterval/time.Second), cpuBefore
	for i := range rounds * len(cpuBySecond) {
		time.Sleep(time.Until(began.Add(api.SendInterval + time.Duration(i+1)*time.Second)))
		now := cpuTime()
		cpuBySecond[i%len(cpuBySecond)] += now - last
		last = now
	}
	requests, dials := float64(sim.acked.Load()-ackedBefore), float64(sim.dials.Load()-dialsBefore)
	check(<-finished)
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64((last-cpuBefore).Microseconds())/requests, "cpu-µs/request")
	b.ReportMetric(100*float64(slices.Max(cpuBySecond))/float64(last-cpuBefore), "%cpu-in-busiest-second")
	b.ReportMetric(float64(stopWatching().anonymousBytes-emptyBytes)/1024/float64(nodes), "peak-KiB/node")
	b.ReportMetric(dials/requests, "dials/request")
	b.ReportMetric(float64(sim.retries.Load()), "retries")
	b.ReportMetric(sim.maxLag.Seconds(), "max-lag-s")

	c, err := client.New(cluster.addrs(), client.Options{})
	check(err)
	answer, err := c.Query(ctx, window.Query{Metric: "latency_us"})
	check(errors.Join(err, c.Close(ctx)))
	got, want := answer.Results[0], uint64(nodes*(1+rounds)*valuesPerNodeAndRound)
	if got.Count != want || got.Nodes != nodes {
		b.Fatalf("the member has %d values of %d nodes, want %d of %d", got.Count, got.Nodes, want, nodes)
	}
	b.ReportMetric(float64(want), "exact-values")
}

// nodeSimulation sends the buckets of all nodes with a pool of goroutines.
type nodeSimulation struct {
	addr                  string
	began                 time.Time // the end of the first bucket
	rounds                int
	sketches              [sampleSketchCount][]byte
	due                   chan *simulatedNode
	unfinished            sync.WaitGroup // counts nodes
	acked, dials, retries atomic.Int64

	mu     sync.Mutex    // guards the fields below
	maxLag time.Duration // from the end of a bucket to its acknowledgement, apart from the first round
	err    error
}

type simulatedNode struct {
	number, round int
	ownConn       simulatedConn
}

// simulatedConn is a connection that is reopened when needed.
type simulatedConn struct {
	sim       *nodeSimulation
	host      int         // selects the source address
	conn      net.Conn    // nil until the first request, and after a failed one
	responses chan []byte // closed when conn is
}

func (s *nodeSimulation) run(ctx context.Context, nodes int) (err error) {
	random := rand.New(rand.NewPCG(1, 1))
	for i := range s.sketches {
		values := sketch.New(7)
		for range valuesPerNodeAndRound {
			values.AddInt(int64(1000 * math.Exp(random.NormFloat64())))
		}
		if s.sketches[i], err = values.AppendBinary(nil); err != nil {
			return err
		}
	}
	s.due = make(chan *simulatedNode, nodes)
	defer close(s.due)
	for i := range maxSimulatedRequests {
		go func() {
			shared := simulatedConn{sim: s, host: i}
			for n := range s.due {
				conn := &n.ownConn
				if *proxiedFlag {
					conn = &shared
				}
				s.sendBucket(ctx, n, conn)
			}
		}()
	}
	s.unfinished.Add(nodes)
	for i := range nodes {
		s.schedule(&simulatedNode{number: i, ownConn: simulatedConn{sim: s, host: i}}, s.began, api.MaxSendSpread)
	}
	s.unfinished.Wait()
	return s.err
}

func (s *nodeSimulation) schedule(n *simulatedNode, from time.Time, spread time.Duration) {
	delay := api.SendDelay(spread, rand.Float64())
	time.AfterFunc(time.Until(from)+delay+rand.N(maxClockSkew), func() { s.due <- n })
}

// sendBucket makes one attempt at the node's oldest bucket, and schedules its next request.
func (s *nodeSimulation) sendBucket(ctx context.Context, n *simulatedNode, conn *simulatedConn) {
	bucketEnd := s.began.Add(time.Duration(n.round) * api.SendInterval)
	res, err := conn.post(ctx, s.newRequest(n, bucketEnd))
	if err != nil && ctx.Err() == nil {
		conn.disconnect()
		s.retries.Add(1)
		s.schedule(n, time.Now(), time.Second)
		return
	}
	s.acked.Add(1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = cmp.Or(s.err, err)
	if n.round > 0 {
		s.maxLag = max(s.maxLag, time.Since(bucketEnd))
	}
	if n.round++; n.round == s.rounds || err != nil {
		s.unfinished.Done()
		return
	}
	s.schedule(n, bucketEnd.Add(api.SendInterval), max(api.DefaultSendSpread, time.Duration(res.GetSendSpreadMs())*time.Millisecond))
}

func (s *nodeSimulation) newRequest(n *simulatedNode, bucketEnd time.Time) *dmtv1.IngestRequest {
	seq, encoded := uint64(n.round+1), s.sketches[(n.number+n.round)%sampleSketchCount]
	id := rand.NewPCG(2, uint64(n.number))
	return &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{{
		Producer: binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, id.Uint64()), id.Uint64()),
		Seq:      seq, Acked: seq - 1, SeenMs: bucketEnd.UnixMilli(),
		Entries: []*dmtv1.Entry{{
			Metric: "latency_us", Node: fmt.Sprint("node-", n.number), Start: bucketEnd.Add(-api.SendInterval).Unix(), Sketch: encoded,
		}},
	}}}
}

// ensureConnected opens a connection, unless the last one is still open.
func (c *simulatedConn) ensureConnected(ctx context.Context) (err error) {
	select {
	case <-c.responses:
	default:
		if c.conn != nil {
			return nil
		}
	}
	c.sim.dials.Add(1)
	source := &net.TCPAddr{IP: net.IPv4(127, byte(1+c.host>>16), byte(c.host>>8), byte(c.host))}
	if c.conn, err = (&net.Dialer{LocalAddr: source, KeepAlive: -1}).DialContext(ctx, "tcp", c.sim.addr); err != nil {
		return err
	}
	c.responses = make(chan []byte, 1)
	go readResponses(c.conn, c.responses)
	return nil
}

// readResponses passes on the bodies of successful responses. Anything else ends the connection, so
// that, as with net/http, an evicted connection does not hold a file.
func readResponses(conn net.Conn, bodies chan<- []byte) {
	defer conn.Close()
	defer close(bodies)
	for buf := make([]byte, 512); ; {
		size, err := conn.Read(buf) // on loopback, so small a response arrives whole
		_, body, _ := bytes.Cut(buf[:size], []byte("\r\n\r\n"))
		if err != nil || !bytes.HasPrefix(buf, []byte("HTTP/1.1 200 ")) {
			return
		}
		bodies <- bytes.Clone(body)
	}
}

func (c *simulatedConn) disconnect() {
	if c.conn != nil {
		_ = c.conn.Close() // the connection is being discarded, so a close error does not matter
		c.conn = nil
	}
}

// post makes one attempt at a request.
func (c *simulatedConn) post(ctx context.Context, req *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	body, err := proto.Marshal(req)
	if err != nil {
		return nil, err
	}
	if err := c.ensureConnected(ctx); err != nil {
		return nil, err
	}
	const request = "POST " + dmtv1connect.TrackerIngestProcedure + " HTTP/1.1\r\nHost: %s\r\nUser-Agent: connect-go\r\n" +
		"Content-Length: %d\r\nAccept-Encoding: gzip\r\nConnect-Protocol-Version: 1\r\nConnect-Timeout-Ms: 4999\r\n" +
		"Content-Type: application/proto\r\n\r\n%s"
	if _, err := fmt.Fprintf(c.conn, request, c.sim.addr, len(body), body); err != nil {
		return nil, err
	}
	select {
	case encoded, ok := <-c.responses:
		if !ok {
			return nil, errors.New("the member rejected the request or closed the connection")
		}
		message := new(dmtv1.IngestResponse)
		return message, proto.Unmarshal(encoded, message)
	case <-time.After(attemptTimeout):
		return nil, context.DeadlineExceeded
	}
}
