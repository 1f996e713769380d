package server_test

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/base/certs"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
)

// makeCA returns a directory with a CA, a certificate for members on loopback addresses, and a
// client certificate.
func makeCA(t testing.TB) (dir string) {
	t.Helper()
	dir = t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(certs.CreateCA(dir, "test"))
	must(certs.MakeMember(dir, "member", []string{"127.0.0.1", "127.0.0.21", "127.0.0.22", "127.0.0.23"}, time.Hour))
	must(certs.MakeClient(dir, "client", time.Hour))
	return dir
}

func loadKeyPair(t testing.TB, dir, name string) *certs.Identity {
	t.Helper()
	p, err := certs.Open(certs.Files{Cert: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key"), CA: filepath.Join(dir, certs.AuthorityCert)})
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// emfileOnceListener is a listener whose first Accept fails with EMFILE.
type emfileOnceListener struct {
	net.Listener
	once sync.Once
}

func (l *emfileOnceListener) Accept() (c net.Conn, err error) {
	l.once.Do(func() { err = syscall.EMFILE })
	if err != nil {
		return nil, err
	}
	return l.Listener.Accept()
}

// The client certificate decides which routes a connection may use, before the request body is
// read.
func TestTLS_CertificatesDecideAccess(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		dir := makeCA(t)
		l, err := networkOf(t).Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		srv, err := startServer(t, server.Options{Listener: &emfileOnceListener{Listener: l}, Certificates: loadKeyPair(t, dir, "member"), Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
		if err != nil {
			t.Fatal(err)
		}
		defer srv.Kill()
		if err := srv.WaitReady(t.Context()); err != nil {
			t.Fatal(err)
		}
		f := func(scheme string, config *tls.Config, path, want string, headers ...string) {
			t.Helper()
			// a clone, because the transport adds protocols to the config
			transport := &http.Transport{DialContext: networkOf(t).DialContext, TLSClientConfig: config.Clone(),
				ForceAttemptHTTP2: strings.HasSuffix(path, "Status"), TLSHandshakeTimeout: 10 * time.Second}
			defer transport.CloseIdleConnections()
			req, err := http.NewRequest(http.MethodPost, scheme+"://"+srv.Addr()+path, strings.NewReader("{}"))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			for _, h := range headers {
				req.Header.Set(h, "m")
			}
			got := ""
			if res, err := transport.RoundTrip(req); err != nil {
				got = err.Error()
			} else {
				body, err := io.ReadAll(res.Body)
				got = res.Proto + " " + res.Status + " " + string(body)
				if err != nil {
					t.Errorf("%s: %v", path, err)
				}
				res.Body.Close()
			}
			if !strings.Contains(got, want) {
				t.Errorf("%s %s%s: %.300s, want %s", scheme, path, headers, got, want)
			}
		}
		const status, hello = "/dmt.v1.Tracker/Status", "/dmt.v1.Peer/Hello"
		member, client := loadKeyPair(t, dir, "member").Client(), loadKeyPair(t, dir, "client").Client()
		anonymous := client.Clone()
		anonymous.GetClientCertificate = nil
		stranger := loadKeyPair(t, makeCA(t), "client").Client()
		stranger.RootCAs = client.RootCAs

		f("https", client, status, "HTTP/2.0 200 OK")
		f("https", client, hello, "not_member")
		f("https", client, "/raft", "not_member")
		f("https", client, "/dmt.v1.Peer"+status, "not_member", "Dmt-Forwarded")
		f("https", anonymous, status, "needs_credentials", "Dmt-Forwarded")
		f("https", member, hello, "200 OK")
		f("https", member, "/raft", "raft streams are opened by GET")
		f("https", anonymous, status, "needs_credentials")
		f("https", anonymous, "/raft", "not_member")
		conn, err := dialTLS(t, srv.Addr(), stranger)
		if err == nil { // in TLS 1.3, the client sees the rejection of its certificate only after its handshake
			_, err = conn.Read(make([]byte, 1))
			conn.Close()
		}
		if err == nil || !strings.Contains(err.Error(), "unknown certificate authority") {
			t.Errorf("a connection with a certificate from another CA: %v", err)
		}
		time.Sleep(time.Second)
		if got := metricValue(t, srv, "dmt_refusals_total", "protocol", "tls", "reason", "handshake"); got != 1 {
			t.Errorf("%v failed handshakes are counted, want 1", got)
		}
		f("http", nil, status, "needs_tls")
		f("http", nil, "/raft", "needs_tls")

		// A renewed certificate is used at once, and existing connections stay open.
		held, err := dialTLS(t, srv.Addr(), client)
		if err != nil {
			t.Fatal(err)
		}
		defer held.Close()
		if err := certs.MakeMember(dir, "member", []string{"127.0.0.1"}, 2*time.Hour); err != nil {
			t.Fatal(err)
		}
		first := held.ConnectionState().PeerCertificates[0]
		for deadline := time.Now().Add(10 * time.Second); ; time.Sleep(50 * time.Millisecond) {
			next, err := dialTLS(t, srv.Addr(), client)
			if err != nil {
				t.Fatal(err)
			}
			renewed := !next.ConnectionState().PeerCertificates[0].Equal(first)
			next.Close()
			if renewed {
				break
			}
			if time.Now().After(deadline) {
				t.Fatal("the new certificate is not used")
			}
		}
		if _, err := io.WriteString(held, "GET /healthz HTTP/1.0\r\n\r\n"); err != nil {
			t.Error(err)
		}
		if response, err := io.ReadAll(held); err != nil || !strings.Contains(string(response), "200 OK") {
			t.Errorf("a connection from before the renewal: %q, %v", response, err)
		}
	})
}

// restartableMember is a member that a test restarts with different settings.
type restartableMember struct {
	options server.Options
	srv     *server.Server
}

func (m *restartableMember) restart(t testing.TB, certificates *certs.Identity, plain server.PlainText) {
	t.Helper()
	if m.srv != nil {
		if err := m.srv.Shutdown(t.Context()); err != nil {
			t.Errorf("shutdown: %v", err)
		}
	}
	m.options.Certificates, m.options.PlainText = certificates, plain
	var err error
	if m.srv, err = startServer(t, m.options); err != nil {
		t.Fatal(err)
	}
}

// newMembers configures three members, each on its own loopback address.
func newMembers(t testing.TB) (members []*restartableMember) {
	t.Helper()
	var addrs []string
	for _, host := range []string{"127.0.0.21", "127.0.0.22", "127.0.0.23"} {
		l, err := networkOf(t).Listen(host + ":0")
		if err != nil {
			t.Fatal(err)
		}
		addrs = append(addrs, l.Addr().String())
		l.Close() // the port stays free, because no other test uses this address
	}
	for _, addr := range addrs {
		members = append(members, &restartableMember{options: server.Options{Listen: addr, Raft: raftfsm.Options{Dir: t.TempDir(), Join: addrs, BootstrapExpect: 3, MinFreeDisk: -1}}})
	}
	return members
}

func clientOptions(t testing.TB, config *tls.Config) client.Options {
	return client.Options{TLS: config, HTTPClient: httpsClient(t, config)}
}

// waitForPlainTextAlarms waits until each member's status shows want members that accept plain
// text.
func waitForPlainTextAlarms(t *testing.T, members []*restartableMember, want int) {
	t.Helper()
	for _, m := range members {
		c, err := client.New([]string{m.options.Listen}, clientOptions(t, m.options.Certificates.Client()))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())
		for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(50 * time.Millisecond) {
			st, err := c.Status(t.Context())
			alarmTexts := map[string]bool{}
			for _, a := range st.AlarmDetails {
				if a.Alarm == "certificate" && strings.Contains(a.Text, "accepts connections without TLS") {
					alarmTexts[a.Text] = true
				}
			}
			if err == nil && len(alarmTexts) == want {
				break
			}
			if time.Now().After(deadline) {
				t.Errorf("%s reports the plain-text alarms %v, %v, want %d members", m.options.Listen, alarmTexts, err, want)
				break
			}
		}
	}
}

// A running cluster moves to TLS in three rounds of restarts, while clients keep writing.
func TestTLS_ClusterMovesUnderLoad(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		dir := makeCA(t)
		members := newMembers(t)
		round := func(certificates *certs.Identity, plain server.PlainText) {
			t.Helper()
			for _, m := range members {
				m.restart(t, certificates, plain)
				if members[2].srv == nil {
					continue // the cluster cannot bootstrap until all three members run
				}
				if err := m.srv.WaitReady(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
		}
		round(nil, "")
		defer func() {
			for _, m := range members {
				m.srv.Kill()
			}
		}()

		ctx, stop := context.WithCancel(t.Context())
		var counting sync.WaitGroup
		sent := uint64(0)
		var addrs []string
		for _, m := range members {
			addrs = append(addrs, m.options.Listen)
		}
		count := func(config *tls.Config) {
			c, err := client.New(addrs, clientOptions(t, config))
			if err != nil {
				t.Error(err)
				return
			}
			for ctx.Err() == nil {
				c.Recorder("n", client.RecorderOptions{}).AddInts("m", []int64{1, 2, 3})
				sent += 3
				if err := c.Flush(t.Context()); err != nil {
					t.Errorf("flush: %v", err)
				}
				time.Sleep(10 * time.Millisecond)
			}
			if err := c.Close(t.Context()); err != nil {
				t.Errorf("close: %v", err)
			}
		}
		certificates := loadKeyPair(t, dir, "member")
		counting.Go(func() { count(nil) })
		round(certificates, server.PlainDialed)
		round(certificates, server.PlainAccepted)
		waitForPlainTextAlarms(t, members, len(members))
		stop()
		counting.Wait()
		ctx, stop = context.WithCancel(t.Context())
		secure := loadKeyPair(t, dir, "client").Client()
		counting.Go(func() { count(secure) })
		round(certificates, server.PlainRefused)
		waitForPlainTextAlarms(t, members, 0)
		stop()
		counting.Wait()

		c, err := client.New(addrs, clientOptions(t, secure))
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())
		if a, err := c.Query(t.Context(), window.Query{Metric: "m"}); err != nil || a.Count() != sent {
			t.Errorf("%d values ingested, %v, want %d", a.Count(), err, sent)
		}
	})
}

func TestTLS_NamedAddressWithCertificateForItsIP(t *testing.T) {
	t.Parallel()
	srv, err := startServer(t, server.Options{Listen: "localhost:0", Certificates: loadKeyPair(t, makeCA(t), "member"), Raft: raftfsm.Options{Dir: t.TempDir(), MinFreeDisk: -1}})
	if err != nil {
		t.Fatal(err)
	}
	defer srv.Kill()
	if !strings.HasPrefix(srv.Addr(), "127.0.0.1:") {
		t.Errorf("Addr() = %s, want the address in the certificate", srv.Addr())
	}
}
