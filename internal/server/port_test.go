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

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// port is a member to which a test sends anything, while another client goes on writing
// and asking.
type port struct {
	*server.Server
	client, member *tls.Config // nil without TLS

	ends closeSignals
	logs lines
}

// onEachPort runs checkPort on real sockets, with TLS and without.
func onEachPort(t *testing.T, test func(*testing.T, *port)) {
	withAndWithoutTLS(t, func(t *testing.T, withTLS bool) { checkPort(t, withTLS, test) })
}

// onEachPortInBubble is onEachPort in fake time.
func onEachPortInBubble(t *testing.T, test func(*testing.T, *port)) {
	withAndWithoutTLS(t, func(t *testing.T, withTLS bool) {
		inBubble(t, func(t *testing.T) { checkPort(t, withTLS, test) })
	})
}

func withAndWithoutTLS(t *testing.T, test func(t *testing.T, withTLS bool)) {
	for _, name := range []string{"plain", "TLS"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // only with each other, because they measure the heap
			test(t, name == "TLS")
		})
	}
}

// checkPort runs test against a new member. Another client must not be affected,
// and afterwards the member must have released all connections and requests.
func checkPort(t *testing.T, withTLS bool, test func(*testing.T, *port)) {
	p := openPort(t, withTLS)
	runtime.GC()
	before := heapBytes()
	other := p.startBystander(t)
	test(t, p)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	waitFor(ctx, t, "connections and requests to be given back", func() bool {
		connections, requests, _ := server.Held(p.Server)
		return connections <= 1 && requests <= 1 // of the other client
	})
	if most := other.end(t); most > before+384<<20 && !raceDetector {
		t.Errorf("%d MiB of memory were in use, %d before", most>>20, before>>20)
	}
	if _, requests, bytes := server.Held(p.Server); requests != 0 || bytes != 0 {
		t.Errorf("%d requests with %d bytes are held in the end", requests, bytes)
	}
	p.logs.check(t)
}

func openPort(t *testing.T, withTLS bool) *port {
	t.Helper()
	l, err := networkOf(t).Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &port{}
	o := server.Options{Listener: closeSignalListener{l, &p.ends}, Logger: slog.New(&p.logs), Raft: raftfsm.Options{
		Dir: t.TempDir(), MinFreeDisk: -1, Tiers: window.ForeverTiers(),
	}}
	if withTLS {
		dir := makeCA(t)
		o.Certificates = loadKeyPair(t, dir, "member")
		p.client, p.member = loadKeyPair(t, dir, "client").Client(), o.Certificates.Client()
	}
	if p.Server, err = startServer(t, o); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	if err := p.WaitReady(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.logs.forget()
	return p
}

// dial opens a connection on which a test writes what it likes, and which ends in any case.
func (p *port) dial(t *testing.T, config *tls.Config, protocols ...string) net.Conn {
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

// http returns what to call the port with, and its URL.
func (p *port) http(t *testing.T) (client *http.Client, url string) {
	transport := &http.Transport{DialContext: networkOf(t).DialContext, MaxConnsPerHost: 1, DisableCompression: true}
	url = "http://" + p.Addr()
	if p.client != nil {
		transport.TLSClientConfig, transport.ForceAttemptHTTP2 = p.client.Clone(), true
		url = "https://" + p.Addr()
	}
	t.Cleanup(transport.CloseIdleConnections)
	return &http.Client{Transport: transport, Timeout: hangTimeout}, url
}

// bystander is a client that does nothing wrong.
type bystander struct {
	stop context.CancelFunc
	done sync.WaitGroup

	err     error
	rounds  int
	slowest time.Duration
	memory  uint64 // the most that was in use
}

// startBystander ingests and queries until end is called.
func (p *port) startBystander(t *testing.T) *bystander {
	h, url := p.http(t)
	tracker := dmtv1connect.NewTrackerClient(h, url)
	ctx, stop := context.WithCancel(context.Background())
	b := &bystander{stop: stop}
	t.Cleanup(func() { stop(); b.done.Wait() })
	good := entry(t, "beside", "n", 1)
	pause := 5 * time.Millisecond
	if hasFakeTime(t) {
		pause = time.Second // these tests last minutes
	}
	b.done.Go(func() {
		for ctx.Err() == nil && b.err == nil {
			began := time.Now()
			b.rounds++
			if _, b.err = tracker.Ingest(context.Background(), ingest(batchOf(1, uint64(b.rounds), good))); b.err == nil {
				_, b.err = tracker.Query(context.Background(), connect.NewRequest(&dmtv1.QueryRequest{Metric: "beside"}))
			}
			b.slowest = max(b.slowest, time.Since(began))
			b.memory = max(b.memory, heapBytes())
			time.Sleep(pause)
		}
	})
	return b
}

// end says how much memory was in use at most.
func (b *bystander) end(t *testing.T) uint64 {
	t.Helper()
	b.stop()
	b.done.Wait()
	if b.err != nil {
		t.Errorf("another client, in round %d: %v", b.rounds, b.err)
	}
	if hasFakeTime(t) && b.slowest > time.Second {
		t.Errorf("another client waited for %v", b.slowest)
	}
	t.Logf("another client did %d rounds, the slowest in %v, with %d MiB in use", b.rounds, b.slowest, b.memory>>20)
	return b.memory
}

func heapBytes() uint64 {
	s := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64()
}

// closeSignals tell when the member closes a connection. Who wants to know it from the
// connection has to read, which slow readers do not.
type closeSignals struct{ by sync.Map } // of channels, by the client's address

func (e *closeSignals) of(client net.Addr) chan struct{} {
	c, _ := e.by.LoadOrStore(client.String(), make(chan struct{}))
	return c.(chan struct{})
}

type closeSignalListener struct {
	net.Listener
	ends *closeSignals
}

func (l closeSignalListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	ended := l.ends.of(c.RemoteAddr())
	return &closeSignalConn{Conn: c, end: sync.OnceFunc(func() { close(ended) })}, nil
}

type closeSignalConn struct {
	net.Conn
	end func()
}

func (c *closeSignalConn) Close() error {
	c.end()
	return c.Conn.Close()
}

// lines count what an operator would read, by message.
type lines struct {
	mu   sync.Mutex // guards seen
	seen map[string][]string
}

func (l *lines) Enabled(_ context.Context, level slog.Level) bool { return level >= slog.LevelInfo }
func (l *lines) WithAttrs([]slog.Attr) slog.Handler               { return l }
func (l *lines) WithGroup(string) slog.Handler                    { return l }

func (l *lines) Handle(_ context.Context, r slog.Record) error {
	kind, text := r.Message, r.Level.String()
	r.Attrs(func(a slog.Attr) bool {
		if a.Key == "protocol" || a.Key == "reason" { // refusals are limited for each of these
			kind += " " + a.String()
		}
		text += " " + a.String()
		return true
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seen == nil {
		l.seen = make(map[string][]string)
	}
	l.seen[kind] = append(l.seen[kind], text)
	return nil
}

func (l *lines) forget() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.seen = nil
}

// check allows a line of each kind: the limits are ten seconds and more.
func (l *lines) check(t *testing.T) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for message, all := range l.seen {
		if len(all) > 2 || strings.Contains(message, "panic") {
			t.Errorf("%d lines in the log: %s %.1000s", len(all), message, all[0])
		}
	}
}
