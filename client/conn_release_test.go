package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/window"
)

// releasedMember is a fake member with the further calls that these tests need.
type releasedMember struct{ *fakeCluster }

func (releasedMember) Watch(_ context.Context, _ *dmtv1.WatchRequest, s *connect.ServerStream[dmtv1.WatchResponse]) error {
	return s.Send(&dmtv1.WatchResponse{Answer: api.AnswerToProto(window.Answer{Metric: "m"})})
}

func (releasedMember) Settled(context.Context, *dmtv1.SettledRequest) (*dmtv1.SettledResponse, error) {
	return new(dmtv1.SettledResponse), nil
}

// serveRelease serves f at the hosts, with the header of the given release, or without one.
func (w *fakeNetwork) serveRelease(f *fakeCluster, version string, hosts ...string) {
	_, handler := dmtv1connect.NewTrackerHandler(releasedMember{f})
	for _, host := range hosts {
		w.serveHTTP(host, http.HandlerFunc(func(res http.ResponseWriter, r *http.Request) {
			if version != "" {
				res.Header().Set(release.Header, version)
			}
			handler.ServeHTTP(res, r)
		}))
	}
}

// firstError returns the error of the first element of a stream.
func firstError[T any](stream func(func(T, error) bool)) error {
	for _, err := range stream {
		return err
	}
	return nil
}

func TestRelease_RefusesOldMembers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cluster, w := newTestClient(t, Options{})
		ctx := t.Context()
		w.serveRelease(cluster, release.OldestPeer, "a:1")
		load, err := c.Load(ctx, [16]byte{1}, LoadOptions{})
		if err != nil {
			t.Fatal(err)
		}
		w.serveRelease(cluster, "", "a:1", "b:1", "c:1")
		time.Sleep(releaseLifetime)

		// A recorder's values still arrive.
		c.Recorder("n", RecorderOptions{}).AddInt("m", 1)
		flush(t, c)

		f := func(call string, err error) {
			t.Helper()
			if !isRefusedFor(err, api.ReasonMemberTooOld) || !strings.Contains(err.Error(), "runs an old release") {
				t.Errorf("%s = %v, want member_too_old", call, err)
			}
		}
		q := window.Query{Metric: "m"}
		_, err = c.Query(ctx, q)
		f("Query", err)
		_, err = c.Query(ctx, window.Query{Metric: "unknown"})
		f("Query of an unknown metric", err)
		f("QueryStream", firstError(c.QueryStream(ctx, q)))
		f("Sketches", firstError(c.Sketches(ctx, q)))
		f("Watch", firstError(c.Watch(ctx, q, WatchOptions{})))

		batches := w.callCount("", "Ingest")
		_, err = c.Delete(ctx, Deletion{Metric: "m"})
		f("Delete", err)
		f("AddValuesAt", c.AddValuesAt(ctx, "m", "n", time.Now(), []int64{1}, nil))
		f("Load", errors.Join(load.AddInt(ctx, "m", "n", time.Now(), 1), load.Finish(ctx)))
		if n := w.callCount("", "Delete") + w.callCount("", "AddValues") + w.callCount("", "Ingest") - batches; n > 0 {
			t.Errorf("%d commands were sent, want 0", n)
		}

		if _, err := c.Status(ctx); err != nil {
			t.Errorf("Status = %v, want no error", err)
		}
		if _, err := c.Backup(ctx, io.Discard, window.Stale, nil); !isRefusedFor(err, connect.CodeUnimplemented.String()) {
			t.Errorf("Backup = %v, want the member's own response", err)
		}
	})
}

func TestRelease_TriesTheOtherMembers(t *testing.T) {
	t.Parallel()
	f := func(name string, call func(context.Context, *Client) error) {
		synctest.Test(t, func(t *testing.T) {
			c, cluster, w := newTestClient(t, Options{})
			w.serveRelease(cluster, "", "a:1")
			w.serveRelease(cluster, "0.10.3", "b:1")
			w.serveRelease(cluster, release.OldestPeer, "c:1")
			if err := call(t.Context(), c); err != nil {
				t.Errorf("%s = %v, want the response of the third member", name, err)
			}
		})
	}
	f("Delete", func(ctx context.Context, c *Client) error {
		_, err := c.Delete(ctx, Deletion{Metric: "m"})
		return err
	})
	f("Watch", func(ctx context.Context, c *Client) error {
		return firstError(c.Watch(ctx, window.Query{Metric: "m"}, WatchOptions{}))
	})
}

func TestRelease_AsksOnlyWhenNecessary(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, cluster, w := newTestClient(t, Options{})
		read := func() { _, _ = c.Query(t.Context(), window.Query{Metric: "m"}) }
		command := func() { _, _ = c.Delete(t.Context(), Deletion{Metric: "m"}) }
		f := func(name string, call func(), want int) {
			t.Helper()
			before := w.callCount("", "Status")
			call()
			if got := w.callCount("", "Status") - before; got != want {
				t.Errorf("%s took %d status requests, want %d", name, got, want)
			}
		}

		c.Recorder("n", RecorderOptions{}).AddInt("m", 1)
		flush(t, c) // the response has no header
		f("a read from a current member", read, 0)
		f("a command after it", command, 0)
		time.Sleep(releaseLifetime)
		f("a later command", command, 1)

		// A rollback ends the confirmation at the first result.
		w.serveRelease(cluster, "", "a:1", "b:1", "c:1")
		f("a read after a rollback", read, 3) // one for each member
		sent := w.callCount("", "Delete")
		command()
		if n := w.callCount("", "Delete") - sent; n > 0 {
			t.Errorf("%d commands were sent after the rollback, want 0", n)
		}
	})
}

// The error of a proxy has no header, and says nothing about the member's release.
func TestRelease_KeepsTheErrorOfAProxy(t *testing.T) {
	t.Parallel()
	for _, status := range []int{http.StatusBadRequest, http.StatusForbidden, http.StatusNotFound, http.StatusBadGateway} {
		synctest.Test(t, func(t *testing.T) {
			c, _, w := newTestClient(t, Options{})
			for _, host := range []string{"a:1", "b:1", "c:1"} {
				w.serveHTTP(host, http.HandlerFunc(func(res http.ResponseWriter, _ *http.Request) { http.Error(res, "proxy", status) }))
			}

			_, readErr := c.Query(t.Context(), window.Query{Metric: "m"})
			_, commandErr := c.Delete(t.Context(), Deletion{Metric: "m"})
			for _, err := range []error{readErr, commandErr} {
				if err == nil || strings.Contains(err.Error(), "release") {
					t.Errorf("call with the HTTP status %d = %v, want the proxy's error", status, err)
				}
			}
		})
	}
}

func TestRelease_SendsNoCommandWithoutAVersion(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{})
		w.setFaults(func(_, procedure string) fault {
			if procedure == "Status" {
				return lostResponse
			}
			return noFault
		})
		if _, err := c.Delete(t.Context(), Deletion{Metric: "m"}); !errors.Is(err, ErrUnavailable) || w.callCount("", "Delete") > 0 {
			t.Errorf("Delete = %v after %d requests, want ErrUnavailable after 0", err, w.callCount("", "Delete"))
		}
	})
}
