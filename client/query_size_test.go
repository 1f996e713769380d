package client

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/release"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// oversizedLister answers each request for the metrics with a byte more than a client reads.
type oversizedLister struct{ calls atomic.Int32 }

func (l *oversizedLister) Do(r *http.Request) (*http.Response, error) {
	if !strings.HasSuffix(r.URL.Path, "/Metrics") {
		return nil, errors.New("unreachable")
	}

	l.calls.Add(1)
	body := io.NopCloser(bytes.NewReader(make([]byte, api.MaxResponseBytes+1)))
	header := http.Header{"Content-Type": {"application/proto"}, release.Header: {release.Current}}
	return &http.Response{StatusCode: http.StatusOK, Header: header, Body: body}, nil
}

func TestMetrics_OversizedResponseIsNotRetried(t *testing.T) {
	testenv.Long(t)
	lister := new(oversizedLister)
	c, err := New([]string{"member:1"}, Options{HTTPClient: lister})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close(t.Context()) }() // nothing is pending

	_, err = c.Metrics(t.Context(), window.Stale)
	if refused, ok := errors.AsType[*RefusedError](err); !ok || refused.Reason != api.ReasonTooLarge || lister.calls.Load() != 1 {
		t.Errorf("Metrics = %v after %d requests, want the reason too_large after one", err, lister.calls.Load())
	}
}
