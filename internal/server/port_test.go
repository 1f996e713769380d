package server_test

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/http"
	"runtime"
	"runtime/metrics"
	"strings"
	"sync"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// portFixture is a member to which a test sends arbitrary bytes, while another client keeps writing
// and querying.
type portFixture struct {
	*server.Server
	clientTLS, memberTLS *tls.Config // both are nil without TLS

	closeSignals closeSignals
	logs         logRecorder
}

// onEachPort runs checkPort on real sockets, with and without TLS.
func onEachPort(t *testing.T, test func(*testing.T, *portFixture)) {
	withAndWithoutTLS(t, func(t *testing.T, withTLS bool) { checkPort(t, withTLS, test) })
}

// onEachPortInBubble runs checkPort in fake time, with and without TLS.
func onEachPortInBubble(t *testing.T, test func(*testing.T, *portFixture)) {
	withAndWithoutTLS(t, func(t *testing.T, withTLS bool) {
		inBubble(t, func(t *testing.T) { checkPort(t, withTLS, test) })
	})
}

func withAndWithoutTLS(t *testing.T, test func(t *testing.T, withTLS bool)) {
	for _, name := range []string{"plain", "TLS"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // the two subtests run in parallel only with each other, because they measure the heap
			test(t, name == "TLS")
		})
	}
}

// checkPort runs test against a new member. Another client must not be affected,
// and afterwards the member must have released all connections and requests.
func checkPort(t *testing.T, withTLS bool, test func(*testing.T, *portFixture)) {
	p := openPort(t, withTLS)
	runtime.GC()
	before := heapBytes()
	other := p.startBystander(t)
	test(t, p)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	waitFor(ctx, t, "connections and requests to be released", func() bool {
		connections, requests, _ := server.ResourcesInUse(p.Server)
		return connections <= 1 && requests <= 1 // the bystander has one connection and one request
	})
	if most := other.finish(t); most > before+384<<20 && !raceDetector {
		t.Errorf("%d MiB of memory were in use, %d before", most>>20, before>>20)
	}
	if _, requests, bytes := server.ResourcesInUse(p.Server); requests != 0 || bytes != 0 {
		t.Errorf("%d requests with %d bytes are held in the end", requests, bytes)
	}
	p.logs.checkRateLimited(t)
}

func openPort(t *testing.T, withTLS bool) *portFixture {
	t.Helper()
	l, err := networkOf(t).Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &portFixture{}
	o := server.Options{Listener: closeSignalListener{l, &p.closeSignals}, Logger: slog.New(&p.logs), Raft: raftfsm.Options{
		Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers(),
	}}
	if withTLS {
		dir := makeCA(t)
		o.Certificates = loadKeyPair(t, dir, "member")
		p.clientTLS, p.memberTLS = loadKeyPair(t, dir, "client").Client(), o.Certificates.Client()
	}
	if p.Server, err = startServer(t, o); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	if err := p.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.logs.reset()
	return p
}

// dial opens a raw connection with a deadline, so that a test cannot hang on it.
func (p *portFixture) dial(t *testing.T, config *tls.Config, protocols ...string) net.Conn {
	t.Helper()
	conn, err := networkOf(t).DialContext(t.Context(), "tcp", p.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(hangTimeout)); err != nil {
		t.Fatal(err)
	}
	if config == nil {
		return conn
	}
	config = config.Clone()
	config.ServerName, config.NextProtos = "127.0.0.1", protocols
	secure := tls.Client(conn, config)
	if err := secure.Handshake(); err != nil {
		t.Fatal(err)
	}
	return secure
}

// newHTTPClient returns an HTTP client for the member, and the member's URL.
func (p *portFixture) newHTTPClient(t *testing.T) (client *http.Client, url string) {
	transport := &http.Transport{DialContext: networkOf(t).DialContext, MaxConnsPerHost: 1, DisableCompression: true}
	url = "http://" + p.Addr()
	if p.clientTLS != nil {
		transport.TLSClientConfig, transport.ForceAttemptHTTP2 = p.clientTLS.Clone(), true
		url = "https://" + p.Addr()
	}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: hangTimeout}, url
}

// bystander is a well-behaved client that runs beside a test's misbehaving clients.
type bystander struct {
	stop context.CancelFunc
	done sync.WaitGroup

	err           error
	roundCount    int
	slowestRound  time.Duration
	peakHeapBytes uint64 // peak heap size of the process
}

// startBystander starts a client that ingests and queries until its finish method is called.
func (p *portFixture) startBystander(t *testing.T) *bystander {
	h, url := p.newHTTPClient(t)
	tracker := dmtv1connect.NewTrackerClient(h, url)
	ctx, stop := context.WithCancel(context.Background())
	b := &bystander{stop: stop}
	t.Cleanup(func() { stop(); b.done.Wait() })
	good := entry(t, "beside", "n", 1)
	pause := 5 * time.Millisecond
	if hasFakeTime(t) {
		pause = time.Second // tests in fake time last for simulated minutes
	}
	b.done.Go(func() {
		for ctx.Err() == nil && b.err == nil {
			began := time.Now()
			b.roundCount++
			if _, b.err = tracker.Ingest(context.Background(), ingestRequest(batchOf(1, uint64(b.roundCount), good))); b.err == nil {
				_, b.err = tracker.Query(context.Background(), &dmtv1.QueryRequest{Metric: "beside"})
			}
			b.slowestRound = max(b.slowestRound, time.Since(began))
			b.peakHeapBytes = max(b.peakHeapBytes, heapBytes())
			time.Sleep(pause)
		}
	})
	return b
}

// finish stops the bystander, checks that it was not disturbed, and returns the peak heap size.
func (b *bystander) finish(t *testing.T) uint64 {
	t.Helper()
	b.stop()
	b.done.Wait()
	if b.err != nil {
		t.Errorf("another client, in round %d: %v", b.roundCount, b.err)
	}
	if hasFakeTime(t) && b.slowestRound > time.Second {
		t.Errorf("another client waited for %v", b.slowestRound)
	}
	t.Logf("another client did %d rounds, the slowest in %v, with %d MiB in use", b.roundCount, b.slowestRound, b.peakHeapBytes>>20)
	return b.peakHeapBytes
}

func heapBytes() uint64 {
	s := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// closeSignals signals when the member closes a connection. A client could detect that only by
// reading, which the slow readers in these tests do not do.
type closeSignals struct{ channelsByAddr sync.Map } // maps a client's address to a channel that is closed with its connection

func (e *closeSignals) channelFor(client net.Addr) chan struct{} {
	c, _ := e.channelsByAddr.LoadOrStore(client.String(), make(chan struct{}))
	return c.(chan struct{})
}

type closeSignalListener struct {
	net.Listener
	signals *closeSignals
}

func (l closeSignalListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	ended := l.signals.channelFor(c.RemoteAddr())
	return &closeSignalConn{Conn: c, signalClose: sync.OnceFunc(func() { close(ended) })}, nil
}

type closeSignalConn struct {
	net.Conn
	signalClose func()
}

func (c *closeSignalConn) Close() error {
	c.signalClose()
	return c.Conn.Close()
}

// logRecorder is a slog.Handler that groups log lines of level Info and above by message.
type logRecorder struct {
	mu          sync.Mutex // guards linesByKind
	linesByKind map[string][]string
}

func (l *logRecorder) Enabled(_ context.Context, level slog.Level) bool {
	return level >= slog.LevelInfo
}
func (l *logRecorder) WithAttrs([]slog.Attr) slog.Handler { return l }
func (l *logRecorder) WithGroup(string) slog.Handler      { return l }

func (l *logRecorder) Handle(_ context.Context, r slog.Record) error {
	kind, text := r.Message, r.Level.String()
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "protocol" || a.Key == "reason" { // rejections are rate-limited per protocol and reason
			kind += " " + a.String()
		}
		text += " " + a.String()
		return true
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.linesByKind == nil {
		l.linesByKind = make(map[string][]string)
	}
	l.linesByKind[kind] = append(l.linesByKind[kind], text)
	return nil
}

func (l *logRecorder) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.linesByKind = nil
}

// checkRateLimited fails if a panic was logged, or more than two lines of one kind. The log rate
// limits are ten seconds or longer.
func (l *logRecorder) checkRateLimited(t *testing.T) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for message, all := range l.linesByKind {
		if len(all) > 2 || strings.Contains(message, "panic") {
			t.Errorf("%d lines in the log: %s %.1000s", len(all), message, all[0])
		}
	}
}
