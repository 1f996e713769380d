package server_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// pastBucket is a bucket so far in the past that no test depends on the time at which it runs.
var pastBucket = time.Date(2020, 1, 2, 3, 4, 0, 0, time.UTC).Unix()

// longestTimeout is the server's longest HTTP timeout, which applies to idle connections.
const longestTimeout = 2 * time.Minute

// testClient is a client with a single connection. It counts how often the server has closed that
// connection.
type testClient struct {
	t          testing.TB
	address    string
	httpClient *http.Client
	closeCount *atomic.Int64
	tracker    func() dmtv1connect.TrackerClient
}

// closeCountingConn counts when the server closes the connection. Counting new connections instead
// would be wrong, because the client also abandons a connection that it could not write to in time.
type closeCountingConn struct {
	net.Conn
	closed *atomic.Int64
}

func (c closeCountingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil && !errors.Is(err, net.ErrClosed) {
		c.closed.Add(1)
	}
	return n, err
}

// closeCountingTransport counts the responses that close their connection.
type closeCountingTransport struct {
	http.RoundTripper
	closed *atomic.Int64
}

func (t closeCountingTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	res, err := t.RoundTripper.RoundTrip(req)
	if err == nil && res.Close {
		t.closed.Add(1)
	}
	return res, err
}

func dial(t testing.TB, address string) *testClient {
	c := &testClient{t: t, address: address, closeCount: new(atomic.Int64)}
	transport := &http.Transport{
		MaxConnsPerHost: 1,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := networkOf(t).DialContext(ctx, network, address)
			return closeCountingConn{conn, c.closeCount}, err
		},
		DisableCompression: true,
	}
	c.httpClient = &http.Client{Transport: closeCountingTransport{transport, c.closeCount}, Timeout: hangTimeout}
	c.tracker = sync.OnceValue(func() dmtv1connect.TrackerClient {
		return dmtv1connect.NewTrackerClient(c.httpClient, "http://"+address)
	})
	t.Cleanup(transport.CloseIdleConnections)
	return c
}

// post sends a JSON request to a Tracker RPC, as curl would.
func (c *testClient) post(method, body string, headers ...string) (status int, response string) {
	c.t.Helper()
	req, err := http.NewRequest(http.MethodPost, "http://"+c.address+"/dmt.v1.Tracker/"+method, bytes.NewBufferString(body))
	if err != nil {
		c.t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	res, err := c.httpClient.Do(req)
	if err != nil {
		c.t.Fatalf("POST %s: %v", method, err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		c.t.Fatalf("POST %s: read response: %v", method, err)
	}
	return res.StatusCode, string(b)
}

// get sends a GET request and returns the status and body.
func (c *testClient) get(path string) (status int, response string) {
	c.t.Helper()
	res, err := c.httpClient.Get("http://" + c.address + path)
	if err != nil {
		c.t.Fatalf("GET %s: %v", path, err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		c.t.Fatalf("GET %s: %v", path, err)
	}
	return res.StatusCode, string(b)
}

// jsonError is a Connect error in JSON form.
type jsonError struct {
	Code    string
	Message string
	Details []struct {
		Type  string
		Debug struct{ Reason, Field, Limit, Leader string }
	}
}

// rejection is the machine-readable part of an error.
type rejection struct{ code, reason, field string }

func (r rejection) String() string { return fmt.Sprintf("%s %s %s", r.code, r.reason, r.field) }

// parseRejection parses the response to a JSON request.
func parseRejection(t testing.TB, status int, response string) rejection {
	t.Helper()
	if status == http.StatusOK {
		return rejection{code: "ok"}
	}
	var e jsonError
	if err := json.Unmarshal([]byte(response), &e); err != nil {
		t.Fatalf("response %d %q: %v", status, response, err)
	}
	r := rejection{code: e.Code}
	for _, d := range e.Details {
		if d.Type == "dmt.v1.ErrorDetail" {
			r.reason, r.field = d.Debug.Reason, d.Debug.Field
		}
	}
	return r
}

// rejectionOf returns the code, reason and field of a Connect error.
func rejectionOf(err error) rejection {
	if err == nil {
		return rejection{code: "ok"}
	}
	var ce *connect.Error
	if !errors.As(err, &ce) {
		return rejection{code: err.Error()}
	}
	r := rejection{code: ce.Code().String()}
	if d, ok := api.FromError(err); ok {
		r.reason, r.field = d.GetReason(), d.GetField()
	}
	return r
}

// storedValueCount returns the total number of values that a member stores.
func storedValueCount(t testing.TB, s *server.Server) uint64 {
	t.Helper()
	infos, _, err := s.Node().Store().Metrics(context.Background(), nil, storage.Filter{})
	if err != nil {
		t.Fatalf("metrics: %v", err)
	}
	var n uint64
	for _, m := range infos {
		n += m.Count
	}
	return n
}

// sketchOf returns the encoded sketch of values.
func sketchOf(t testing.TB, precision int, values ...int64) []byte {
	t.Helper()
	s := sketch.New(precision)
	for _, v := range values {
		s.AddInt(v)
	}
	b, err := s.AppendBinary(nil)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// entry returns a valid entry in pastBucket.
func entry(t testing.TB, metric, node string, values ...int64) *dmtv1.Entry {
	return &dmtv1.Entry{Metric: metric, Node: node, Start: pastBucket, Sketch: sketchOf(t, sketch.DefaultPrecision, values...)}
}

// batchOf returns a valid batch. The producer ID repeats the byte producer.
func batchOf(producer byte, seq uint64, entries ...*dmtv1.Entry) *dmtv1.Batch {
	return &dmtv1.Batch{
		Producer: bytes.Repeat([]byte{producer}, api.ProducerBytes), Seq: seq, SeenMs: time.Now().UnixMilli(), Entries: entries,
	}
}

func ingestRequest(batches ...*dmtv1.Batch) *dmtv1.IngestRequest {
	return &dmtv1.IngestRequest{Batches: batches}
}
