package browser

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
)

// switchedLink carries the connections between one member and the others. Unlike the partitions of package
// clustertest, it leaves the member reachable for a browser.
type switchedLink struct {
	mu    sync.Mutex // guards the fields below
	isCut bool
	conns []net.Conn
}

func (l *switchedLink) dial(ctx context.Context, address string) (net.Conn, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.isCut {
		return nil, errors.New("no route to host")
	}

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		l.conns = append(l.conns, conn)
	}
	return conn, err
}

func (l *switchedLink) setCut(isCut bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isCut = isCut
	for _, conn := range l.conns {
		conn.Close()
	}
	l.conns = nil
}

// startSwitchedCluster starts the members m0, m1 and m2, of which m0 is behind the link, and returns their addresses.
func startSwitchedCluster(t *testing.T, link *switchedLink) (addresses []string) {
	var listeners []net.Listener
	for range 3 {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		listeners = append(listeners, l)
		addresses = append(addresses, l.Addr().String())
	}

	var servers []*server.Server
	for i, l := range listeners {
		srv, err := server.Start(t.Context(), server.Options{
			Listener: l,
			Logger:   slog.New(slog.DiscardHandler),
			Raft:     raftfsm.Options{Dir: t.TempDir(), ID: fmt.Sprint("m", i), Join: addresses, BootstrapExpect: 3, MinFreeDisk: -1, TimeoutScale: 3},
			Dial: func(ctx context.Context, address string) (net.Conn, error) {
				if i == 0 || address == addresses[0] {
					return link.dial(ctx, address)
				}
				return new(net.Dialer).DialContext(ctx, "tcp", address)
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(srv.Kill)
		servers = append(servers, srv)
	}

	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, srv := range servers {
		if err := srv.WaitReady(ctx); err != nil {
			t.Fatal(err)
		}
	}
	return addresses
}

func TestCluster_MemberIsCutOff(t *testing.T) {
	b := openBrowser(t)
	var link switchedLink
	addresses := startSwitchedCluster(t, &link)

	awaitVerdict := func(text, unreachable string) {
		t.Helper()
		const rows = "[...members.querySelectorAll('td.bad')].map((cell) => cell.previousSibling.textContent).join()"
		b.awaitRefresh(fmt.Sprintf("verdict.textContent.match(/%s/) && %s === %q", text, rows, unreachable))
	}
	b.do(chromedp.Navigate("http://" + addresses[0] + "/cluster"))
	awaitVerdict("^Writes work. No alarms", "")

	// The member says that its own writes fail, but not that those of the others do.
	link.setCut(true)
	awaitVerdict("^Writes fail on m0.*only cut off from them, they may still accept writes", "m1,m2")

	b.do(chromedp.Navigate("http://" + addresses[1] + "/cluster"))
	awaitVerdict("^Writes work, but the cluster needs attention", "m0")
	body := strings.NewReader(`{"metric":"lat","node":"web-1","values":[1]}`)
	res, err := http.Post("http://"+addresses[1]+"/dmt.v1.Tracker/AddValues", "application/json", body)
	if err != nil {
		t.Fatal(err)
	}
	res.Body.Close()
	if res.StatusCode != http.StatusOK {
		t.Errorf("a write to the others = %s, although their page says that writes work", res.Status)
	}

	b.do(chromedp.Navigate("http://" + addresses[0] + "/cluster"))
	link.setCut(false)
	awaitVerdict("^Writes work. No alarms", "")
}
