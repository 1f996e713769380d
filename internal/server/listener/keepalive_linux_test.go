package listener

import (
	"fmt"
	"io"
	"net/http"
	"syscall"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/attempt"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// All requests use one connection, and the response is the kernel's setting for it.
func TestListener_KeepAlivesAreRareOnlyAfterABatch(t *testing.T) {
	l, err := Listen(t.Context(), Config{Address: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	handler := l.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		raw, _ := SocketOf(r.Context()).(syscall.Conn).SyscallConn()
		raw.Control(func(fd uintptr) {
			seconds, _ := syscall.GetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_KEEPIDLE)
			fmt.Fprint(w, seconds)
		})
	}))
	server := &http.Server{ConnContext: l.ConnContext, Handler: attempt.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		handler.ServeHTTP(w, r.WithContext(route.NewContext(r.Context(), &route.Route{})))
	}))}
	go server.Serve(l)
	defer server.Close()

	transport := &http.Transport{MaxConnsPerHost: 1}
	defer transport.CloseIdleConnections()
	f := func(path, forwarded, wantSeconds string) {
		t.Helper()
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+l.Addr().String()+path, nil)
		r.Header.Set("Dmt-Attempt", "5000")
		r.Header.Set(api.ForwardedHeader, forwarded)
		res, err := transport.RoundTrip(r)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		if got, _ := io.ReadAll(res.Body); string(got) != wantSeconds {
			t.Errorf("%s, forwarded %q: keep-alives after %s s, want %s", path, forwarded, got, wantSeconds)
		}
	}
	f(dmtv1connect.TrackerStatusProcedure, "", "15")
	f(dmtv1connect.TrackerIngestProcedure, "", "75")
	f(dmtv1connect.TrackerWatchProcedure, "", "15")
	f("/v1/metrics", "", "15")
	f(api.MemberPrefix+dmtv1connect.TrackerIngestProcedure, "", "15")
	f(dmtv1connect.TrackerIngestProcedure, "1", "15")
}
