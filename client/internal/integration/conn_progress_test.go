package integration

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// requestSpy calls a function around each request of an HTTP client.
type requestSpy func(r *http.Request) (done func())

func (s requestSpy) Do(r *http.Request) (*http.Response, error) {
	defer s(r)()
	return inMemoryHTTP().Do(r)
}

// A member without a leader sends reports too, so it must end each attempt itself.
func TestAttempt_EndsEarlyWithoutALeader(t *testing.T) {
	t.Parallel()
	testenv.InFakeTime(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		left := cluster.Follower()
		cluster.Kill((left + 1) % 3)
		cluster.Kill((left + 2) % 3)
		time.Sleep(2 * time.Second)

		const limit = 2 * time.Second
		c, err := client.New([]string{cluster.Addr(left)}, client.Options{Timeout: limit, HTTPClient: requestSpy(func(r *http.Request) func() {
			began := time.Now()
			return func() {
				if took := time.Since(began); took >= limit {
					t.Errorf("%s took %v, want less than %v", r.URL.Path, took, limit)
				}
			}
		})})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, err := c.Query(ctx, window.Query{Metric: "m"}); !errors.Is(err, client.ErrUnavailable) {
			t.Errorf("Query = %v, want ErrUnavailable", err)
		}
		if _, err := c.AddValues(t.Context(), "m", "n", []int64{1}, nil, ""); !errors.As(err, new(*client.NotLeaderError)) {
			t.Errorf("AddValues = %v, want a NotLeaderError", err)
		}
	})
}

func TestAttempt_StaleReadNeedsNoLeaderWithoutProgressHeaders(t *testing.T) {
	t.Parallel()
	testenv.InFakeTime(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		cluster.Kill(1)
		cluster.Kill(2)

		c, err := client.New([]string{cluster.Addr(0)}, client.Options{HTTPClient: requestSpy(func(r *http.Request) func() {
			r.Header.Del("Dmt-Attempt")
			r.Header.Del("Dmt-Find-Attempt")
			if strings.HasSuffix(r.URL.Path, "/Query") {
				time.Sleep(43 * time.Second)
			}
			return func() {}
		})})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close(t.Context())

		_, err = c.Query(t.Context(), window.Query{Metric: "m", Read: window.Stale})
		if retries := c.Stats().Retries; !errors.Is(err, client.ErrUnknownMetric) || retries > 0 {
			t.Errorf("Query = %v after %d retries, want ErrUnknownMetric from the first attempt", err, retries)
		}
	})
}

func TestAttempt_AbortedUploadIsNoLoss(t *testing.T) {
	t.Parallel()
	testenv.InFakeTime(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		for range 3 {
			conn, err := cluster.DialContext(t.Context(), "tcp", cluster.Addr(0))
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/proto\r\nContent-Length: 1000\r\n\r\npart",
				dmtv1connect.TrackerIngestProcedure)
			conn.Close()
			time.Sleep(31 * time.Second)
		}

		if status, err := cluster.Client().Status(t.Context()); err != nil || len(status.ContinuingLoss) > 0 {
			t.Errorf("Status = %+v, %v, want no continuing loss", status, err)
		}
	})
}
