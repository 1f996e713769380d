package client

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// No token problem loses or duplicates recorded values.
func TestClient_KeepsItsValuesWithoutAToken(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	f := func(name, secret, refuse, reason string, spooled bool) {
		t.Helper()
		synctest.Test(t, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "token")
			writeToken(t, file, "dmt_1")
			cluster := newFakeCluster()
			g := &authGuard{fakeNetwork: newFakeNetwork(cluster, "a:1", "b:1", "c:1"), secret: "dmt_1"}
			var log bytes.Buffer
			o := Options{HTTPClient: g, Logger: slog.New(slog.NewTextHandler(&log, nil)), TokenFile: file}
			if spooled {
				o.Spool = t.TempDir()
			}
			c, err := New([]string{"a:1", "b:1", "c:1"}, o)
			if err != nil {
				t.Fatal(err)
			}
			rec := c.Recorder("n", RecorderOptions{})
			count := func(values int) {
				for range values {
					rec.AddInt("m", 1)
					time.Sleep(10 * time.Second)
				}
			}
			accepted := testenv.Rounds(30, 360)
			count(accepted)

			g.set(secret, refuse)
			before := g.tries()
			count(360)
			if n := g.tries() - before; n < 10 || n > 600 {
				t.Errorf("%s: %d tries in an hour", name, n)
			}
			// a successful query must not clear the denial
			if _, err := c.Status(t.Context()); refuse != "" && err != nil {
				t.Errorf("%s: Status = %v", name, err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			err = rec.Flush(ctx)
			if u := (*UnsentError)(nil); !errors.As(err, &u) || u.Values < 350 || !strings.Contains(err.Error(), reason) {
				t.Errorf("%s: Flush = %v, want an hour of values unsent and %q", name, err, reason)
			}
			if s := c.Stats(); s.Retries == 0 || s.Dropped != 0 || len(s.Refused) != 0 {
				t.Errorf("%s: Stats = %+v", name, s)
			}
			if spooled { // restart with the right token
				closeNow(t, c)
				if n := strings.Count(log.String(), "level=WARN"); n != 1 {
					t.Errorf("%s: the log has %d warnings, want 1:\n%s", name, n, &log)
				}
				writeToken(t, file, "dmt_2")
				g.set("dmt_2", "")
				if c, err = New([]string{"a:1"}, o); err != nil {
					t.Fatal(err)
				}
			} else {
				writeToken(t, file, "dmt_2")
				g.set("dmt_2", "")
				time.Sleep(2 * backoffMaxDenied)
			}
			if err := c.Flush(t.Context()); err != nil {
				t.Errorf("%s: Flush = %v", name, err)
			}
			if got := cluster.valueCount("m"); got != uint64(accepted+360) {
				t.Errorf("%s: %d values counted, want %d", name, got, accepted+360)
			}
			closeNow(t, c)
			if n := strings.Count(log.String(), "level=WARN"); n != 1 {
				t.Errorf("%s: the log has %d warnings, want 1:\n%s", name, n, &log)
			}
			cluster.check(t)
		})
	}
	for _, spooled := range []bool{false, true} {
		f("revoked", "dmt_other", "", "not valid", spooled)
		f("too narrow", "dmt_1", "Ingest", "another role", spooled)
	}
}

// A query without permission fails at once instead of being retried.
func TestClient_DeniedQueryFailsFast(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := &authGuard{fakeNetwork: newFakeNetwork(newFakeCluster(), "a:1", "b:1", "c:1"), secret: "dmt_1"}
		c, err := New([]string{"a:1", "b:1", "c:1"}, Options{HTTPClient: g})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)
		f := func(name string, err error) {
			t.Helper()
			if e := (*RefusedError)(nil); !errors.As(err, &e) || e.Reason != api.ReasonNeedsCredentials {
				t.Errorf("%s = %v, want a refusal: %s", name, err, api.ReasonNeedsCredentials)
			}
		}
		began := time.Now()
		f("Reach", c.Reach(t.Context()))
		_, err = c.Query(t.Context(), window.Query{Metric: "m"})
		f("Query", err)
		for _, err := range c.Watch(t.Context(), window.Query{Metric: "m", Span: window.Last(time.Hour)}, WatchOptions{}) {
			f("Watch", err)
		}
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("it took %v", took)
		}
	})
}

func TestClient_ReportsDenialAfterTryingAllMembers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cluster := newFakeCluster()
		g := &authGuard{fakeNetwork: newFakeNetwork(cluster, "a:1", "b:1", "c:1")}
		g.set("dmt_1", "Ingest")
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		c, err := New([]string{"a:1", "b:1", "c:1"}, Options{HTTPClient: g, Token: "dmt_1", OnDenied: cancel, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		defer closeNow(t, c)
		c.Recorder("n", RecorderOptions{}).AddInt("m", 1)
		if err := c.Flush(ctx); classifyError(err).kind != failureDenied || c.Stats().Retries != 3 {
			t.Errorf("Flush = %v after %d tries, want a denial after 3", err, c.Stats().Retries)
		}
		g.set("dmt_1", "")
		if err := c.Flush(t.Context()); err != nil || cluster.valueCount("m") != 1 {
			t.Errorf("Flush = %v with %d values counted, want the one that was kept", err, cluster.valueCount("m"))
		}
	})
}
