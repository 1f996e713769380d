package server_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// watchClient reads the results of one watch.
type watchClient struct {
	t      *testing.T
	stream *connect.ServerStreamForClient[dmtv1.WatchResponse]
}

func startWatch(t *testing.T, c *testClient, m *dmtv1.WatchRequest) *watchClient {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	t.Cleanup(cancel)
	stream, err := c.tracker().Watch(ctx, m)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = stream.Close() }) // the test may have closed the stream already
	return &watchClient{t, stream}
}

// next returns the next result, skipping keep-alives.
func (w *watchClient) next() *dmtv1.WatchResponse {
	w.t.Helper()
	for w.stream.Receive() {
		if w.stream.Msg().GetAnswer() != nil {
			return w.stream.Msg()
		}
	}
	w.t.Fatalf("watch ended: %v", w.stream.Err())
	return nil
}

func (w *watchClient) nextCount(want uint64) *dmtv1.WatchResponse {
	w.t.Helper()
	m := w.next()
	if got := m.GetAnswer().GetResults()[0].GetCount(); got != want {
		w.t.Fatalf("response with count %d, want %d", got, want)
	}
	return m
}

func addJSONValues(t *testing.T, c *testClient, metric, node, values string) {
	t.Helper()
	body := `{"metric":"` + metric + `","node":"` + node + `","values":[` + values + `],"at":"2020-01-02T03:04:05Z"}`
	if status, response := c.post("AddValues", body); status != http.StatusOK {
		t.Fatalf("AddValues: %d %s", status, response)
	}
}

func watchRequest(metric string, nodes ...string) *dmtv1.WatchRequest {
	return &dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: metric, Nodes: nodes}, Every: "100ms"}
}

func TestWatch_SendsChangedResults(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startCluster(t, 1).Addr(0)
		writer := dial(t, address)
		early := startWatch(t, dial(t, address), watchRequest("m")) // this watch starts before the metric exists
		addJSONValues(t, writer, "m", "a", "1,2,3")
		early.nextCount(3)

		all, one := startWatch(t, dial(t, address), watchRequest("m")), startWatch(t, dial(t, address), watchRequest("m", "a"))
		all.nextCount(3)
		one.nextCount(3)
		addJSONValues(t, writer, "m", "b", "10")
		all.nextCount(4)
		addJSONValues(t, writer, "m", "a", "20")
		// The watch of node a got no result for the value of node b.
		one.nextCount(4)
		if m := all.nextCount(5); m.GetGap() {
			t.Error("a result for a client that keeps up is marked with a gap")
		}
	})
}

func TestWatch_Resumes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startCluster(t, 1).Addr(0)
		writer := dial(t, address)
		addJSONValues(t, writer, "m", "a", "1")
		index := startWatch(t, dial(t, address), watchRequest("m")).nextCount(1).GetAnswer().GetAppliedIndex()

		again := watchRequest("m")
		again.AfterIndex = index
		quiet := startWatch(t, dial(t, address), again)
		addJSONValues(t, writer, "m", "a", "2")
		// the result with count 1 is not sent again
		if m := quiet.nextCount(2); m.GetAnswer().GetAppliedIndex() <= index {
			t.Errorf("response at index %d after %d", m.GetAnswer().GetAppliedIndex(), index)
		}
		if m := startWatch(t, dial(t, address), again).nextCount(2); !m.GetGap() {
			t.Error("a result that changed between two watches is not marked with a gap")
		}
		again.AfterIndex = 1 << 40
		ahead := startWatch(t, dial(t, address), again)
		if !ahead.stream.Receive() || ahead.stream.Msg().GetAnswer() != nil {
			t.Errorf("a lagging member sent %v, %v; want only a keep-alive", ahead.stream.Msg(), ahead.stream.Err())
		}
	})
}

// A watch outlives the request deadlines, and ends when the server shuts down.
func TestWatch_EndsWithTheServer(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		writer := cluster.Client()
		if _, err := writer.AddValues(t.Context(), "m", "a", []int64{1}, nil, ""); err != nil {
			t.Fatal(err)
		}
		w := startWatch(t, c, watchRequest("m"))
		w.nextCount(1)
		began := time.Now()
		for time.Since(began) <= longestTimeout {
			last := time.Now()
			if !w.stream.Receive() || time.Since(last) < time.Second {
				t.Fatalf("watch ended after %v: %v", time.Since(began), w.stream.Err())
			}
		}
		began = time.Now()
		cluster.Stop(0)
		if w.stream.Receive() {
			t.Errorf("response of a stopped server: %v", w.stream.Msg())
		}
		if got := rejectionOf(w.stream.Err()); got.code != "unavailable" || got.reason != "shutting_down" {
			t.Errorf("watch ends with %v, want unavailable shutting_down", got)
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("stopping took %v", took)
		}
	})
}

func TestWatch_RejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		f := func(m *dmtv1.WatchRequest, want string) {
			t.Helper()
			w := startWatch(t, c, m)
			if w.stream.Receive() {
				t.Errorf("%v: response %v", m, w.stream.Msg())
			}
			if got := rejectionOf(w.stream.Err()).String(); got != want {
				t.Errorf("%v: %s, want %s", m, got, want)
			}
			if err := w.stream.Close(); err != nil {
				t.Error(err)
			}
		}
		f(&dmtv1.WatchRequest{}, "invalid_argument empty query")
		f(watchRequest("1"), "invalid_argument bad_metric metric")
		f(&dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m", Step: "7s"}, Every: "1s"}, "invalid_argument range step")
		f(&dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}, Every: "99ms"}, "invalid_argument range every")
		f(&dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: "m"}, Every: "soon"}, "invalid_argument bad_time every")
	})
}

// Streaming RPCs reject unknown JSON keys, as unary RPCs do.
func TestWatch_RejectsUnknownKeys(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		body := `{"query":{"metric":"m"},"evry":"1s"}`
		envelope := append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body))), body...)
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+c.address+"/dmt.v1.Tracker/Watch", bytes.NewReader(envelope))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/connect+json")
		res, err := c.httpClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		response, err := io.ReadAll(res.Body)
		if err != nil || !strings.Contains(string(response), `"invalid_argument"`) || !strings.Contains(string(response), `"field":"evry"`) {
			t.Errorf("response %q, %v; want invalid_argument that names evry", response, err)
		}
	})
}

// A resumed watch includes the values that were ingested while it reconnected, even on a member
// that applies them late.
func TestWatch_ResumesAtALaggingMember(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		leader := cluster.Leader()
		writer := dial(t, cluster.Addr(leader))
		addJSONValues(t, writer, "m", "a", "0")
		for i := range uint64(10) {
			again := watchRequest("m")
			again.AfterIndex = startWatch(t, dial(t, cluster.Addr(leader)), watchRequest("m")).nextCount(i + 1).GetAnswer().GetAppliedIndex()
			done := make(chan struct{})
			go func() {
				defer close(done)
				if _, err := cluster.Client().AddValues(ctx, "m", "a", []int64{1}, nil, ""); err != nil {
					t.Error(err)
				}
			}()
			startWatch(t, dial(t, cluster.Addr((leader+1)%3)), again).nextCount(i + 2)
			<-done
		}
	})
}
