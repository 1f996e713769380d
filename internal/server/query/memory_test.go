package query

import (
	"context"
	"io"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

func TestWithBudget_AbortsASlowReaderOnlyIfOthersWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		body := make([]byte, 16<<20)
		respond := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			b, err := querymem.Run(r.Context(), func(ctx context.Context) ([]byte, error) {
				return body, querymem.From(ctx).Need(querymem.Results, 1, len(body))
			})
			if err != nil {
				t.Errorf("Run: %v", err)
			}
			w.Write(b)
		})
		port, err := memnet.Shared.Listen("127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		routes := []route.Route{{Pattern: "/q", Permission: route.Read, Handler: respond}}
		srv := &http.Server{Handler: route.NewMux(routes, http.NotFound, WithBudget(querymem.New(querymem.Limits{SharedBytes: 1}, nil), slog.New(slog.DiscardHandler)))}
		go srv.Serve(port)
		defer srv.Close()
		client := http.Client{Transport: &http.Transport{DialContext: memnet.Shared.DialContext}}
		get := func(wantWhole bool, beforeRead func()) {
			res, err := client.Get("http://" + port.Addr().String() + "/q")
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			beforeRead()
			if n, err := io.Copy(io.Discard, res.Body); (err == nil) != wantWhole {
				t.Errorf("read %d bytes, %v, want the whole response: %v", n, err, wantWhole)
			}
		}
		get(false, func() { get(true, func() { time.Sleep(10 * paceTimeout) }) })
	})
}
