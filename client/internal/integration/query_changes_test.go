package integration

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/window"
)

// changesTimer is an HTTP client that records the timeout of the last search for changes.
type changesTimer struct{ timeout time.Duration }

func (c *changesTimer) Do(r *http.Request) (*http.Response, error) {
	if deadline, ok := r.Context().Deadline(); ok && strings.HasSuffix(r.URL.Path, "/Changes") {
		c.timeout = time.Until(deadline)
	}
	return inMemoryHTTP().Do(r)
}

func TestChanges_GivesTheMemberAllOfItsTime(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		timer := new(changesTimer)
		c, err := client.New(startCluster(t, 1).Addrs(), client.Options{HTTPClient: timer})
		if err != nil {
			t.Fatal(err)
		}

		f := func(timeout, want time.Duration) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()

			if _, err := c.Changes(ctx, window.ChangesQuery{}); !errors.Is(err, client.ErrNoData) || timer.timeout != want {
				t.Errorf("Changes within %v = %v after an attempt with %v, want ErrNoData and %v", timeout, err, timer.timeout, want)
			}
		}
		f(6*time.Second, 6*time.Second)
		f(15*time.Second, 15*time.Second)
		f(time.Hour, time.Hour)

		if err := c.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
