package download

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// bodyBytes takes over four minutes on the narrowest link.
const bodyBytes = 2 << 20

type fixture struct {
	t      *testing.T
	client http.Client
	url    string
}

// onEachProtocol serves a body on several routes. The parameter delay postpones it, and with memory it takes the whole budget.
func onEachProtocol(t *testing.T, test func(*fixture)) {
	for _, isHTTP2 := range []bool{false, true} {
		t.Run(fmt.Sprint("http2=", isHTTP2), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { test(newFixture(t, isHTTP2)) })
		})
	}
}

func newFixture(t *testing.T, isHTTP2 bool) *fixture {
	budget := querymem.New(querymem.Limits{SharedBytes: 1}, nil)
	withBudget := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			ctx, account := budget.Open(r.Context())
			defer account.Shrink(0)
			next.ServeHTTP(w, r.WithContext(ctx))
		})
	}
	respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("delay") {
			time.Sleep(3 * StallTimeout)
		}
		if r.URL.Query().Has("memory") {
			need := func(ctx context.Context) (any, error) {
				return nil, querymem.From(ctx).Need(querymem.Results, 1, bodyBytes)
			}
			if _, err := querymem.Run(r.Context(), need); err != nil {
				t.Errorf("Run = %v", err)
			}
		}
		w.Write(make([]byte, bodyBytes))
	})
	routes := []route.Route{
		{Pattern: "/unary", Permission: route.Read, Handler: respond},
		{Pattern: "/public", Permission: route.Public, Handler: respond},
		{Pattern: "/stream", Permission: route.Read, Kind: route.ServerStream, Handler: respond},
		{Pattern: "/watch", Permission: route.Read, Kind: route.ServerStream, Handler: respond, HasOwnSlots: true},
	}

	port, err := memnet.Shared.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	protocols := new(http.Protocols)
	protocols.SetHTTP1(!isHTTP2)
	protocols.SetUnencryptedHTTP2(isHTTP2)
	s := &Supervisor{MaxProlonged: 1}
	srv := &http.Server{Handler: route.NewMux(routes, http.NotFound, withBudget, s.Wrap), Protocols: protocols, WriteTimeout: StallTimeout}
	go srv.Serve(port)
	t.Cleanup(func() { srv.Close() })

	transport := &http.Transport{
		Protocols: protocols,
		HTTP2:     &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10},
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := memnet.Shared.DialContext(ctx, network, address)
			if err != nil {
				return nil, err
			}
			return conn, conn.(*memnet.Conn).SetReadBuffer(64 << 10)
		},
	}
	return &fixture{t: t, client: http.Client{Transport: transport}, url: "http://" + port.Addr().String()}
}

// get passes the body to read, and then reads the rest at once.
func (f *fixture) get(path, id string, wantWhole bool, read func(io.Reader)) {
	f.t.Helper()
	req, _ := http.NewRequest(http.MethodGet, f.url+path, nil)
	req.Header.Set(IDHeader, id)
	res, err := f.client.Do(req)
	if err == nil {
		defer res.Body.Close()
		read(res.Body)
		_, err = io.Copy(io.Discard, res.Body)
	}
	if (err == nil) != wantWhole {
		f.t.Errorf("GET %s = %v, want the whole response: %v", path, err, wantWhole)
	}
}

func pause(d time.Duration) func(io.Reader) { return func(io.Reader) { time.Sleep(d) } }

func readSlowly(r io.Reader) {
	for err := error(nil); err == nil; time.Sleep(time.Second) {
		_, err = io.CopyN(io.Discard, r, int64(progress.MinClientRate))
	}
}

func TestSupervisor_AbortsOnlyWithoutProgress(t *testing.T) {
	onEachProtocol(t, func(f *fixture) {
		for path, limit := range map[string]time.Duration{"/unary": StallTimeout, "/stream": StreamStallTimeout} {
			f.get(path, "", true, readSlowly)
			f.get(path+"?delay", "", true, pause(0))
			f.get(path, "", true, pause(limit-time.Second))
			f.get(path, "", false, pause(limit+2*time.Second))
		}
		f.get("/public", "", false, readSlowly)
	})
}

func TestSupervisor_RequestsHoldTheStreamThatTheyName(t *testing.T) {
	onEachProtocol(t, func(f *fixture) {
		for _, id := range []string{"own", "other"} {
			f.get("/stream", "own", id == "own", func(io.Reader) {
				for range 4 {
					f.get("/unary", id, true, pause(StreamStallTimeout/2))
				}
			})
		}
	})
}

func TestSupervisor_SlowReaderYieldsItsMemory(t *testing.T) {
	onEachProtocol(t, func(f *fixture) {
		f.get("/unary?memory", "", false, func(io.Reader) { f.get("/unary?memory", "", true, readSlowly) })
	})
}

func TestSupervisor_LimitsProlongedResponses(t *testing.T) {
	onEachProtocol(t, func(f *fixture) {
		var all sync.WaitGroup
		all.Go(func() { f.get("/stream", "", true, readSlowly) })
		time.Sleep(time.Minute)
		all.Go(func() { f.get("/stream", "", false, readSlowly) })
		all.Go(func() { f.get("/watch", "", true, readSlowly) })
		f.get("/stream", "", true, pause(StreamStallTimeout/2))
		all.Wait()

		f.get("/stream", "", true, readSlowly)
	})
}
