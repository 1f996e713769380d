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

// watcher reads the answers of one watch.
type watcher struct {
	t      *testing.T
	stream *connect.ServerStreamForClient[dmtv1.WatchResponse]
}

func watchAt(t *testing.T, c *caller, m *dmtv1.WatchRequest) *watcher {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	t.Cleanup(cancel)
	stream, err := c.tracker().Watch(ctx, connect.NewRequest(m))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = stream.Close() }) // the test may have ended it
	return &watcher{t, stream}
}

// next returns the next answer.
func (w *watcher) next() *dmtv1.WatchResponse {
	w.t.Helper()
	for w.stream.Receive() {
		if w.stream.Msg().GetAnswer() != nil {
			return w.stream.Msg()
		}
	}
	w.t.Fatalf("watch ended: %v", w.stream.Err())
	return nil
}

func (w *watcher) nextCount(want uint64) *dmtv1.WatchResponse {
	w.t.Helper()
	m := w.next()
	if got := m.GetAnswer().GetResults()[0].GetCount(); got != want {
		w.t.Fatalf("answer with count %d, want %d", got, want)
	}
	return m
}

func add(t *testing.T, c *caller, metric, node, values string) {
	t.Helper()
	body := `{"metric":"` + metric + `","node":"` + node + `","values":[` + values + `],"at":"2020-01-02T03:04:05Z"}`
	if status, answer := c.post("AddValues", body); status != http.StatusOK {
		t.Fatalf("AddValues: %d %s", status, answer)
	}
}

func watchRequest(metric string, nodes ...string) *dmtv1.WatchRequest {
	return &dmtv1.WatchRequest{Query: &dmtv1.QueryRequest{Metric: metric, Nodes: nodes}, Every: "100ms"}
}

func TestWatch_AnswersWhenTheAnswerChanges(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startCluster(t, 1).Addr(0)
		writer := dial(t, address)
		early := watchAt(t, dial(t, address), watchRequest("m")) // before there is such a metric
		add(t, writer, "m", "a", "1,2,3")
		early.nextCount(3)

		all, one := watchAt(t, dial(t, address), watchRequest("m")), watchAt(t, dial(t, address), watchRequest("m", "a"))
		all.nextCount(3)
		one.nextCount(3)
		add(t, writer, "m", "b", "10")
		all.nextCount(4)
		add(t, writer, "m", "a", "20")
		// The watch of node a is not told of b.
		one.nextCount(4)
		if m := all.nextCount(5); m.GetGap() {
			t.Error("an answer to a consumer that keeps up is marked with a gap")
		}
	})
}

func TestWatch_Resumes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		address := startCluster(t, 1).Addr(0)
		writer := dial(t, address)
		add(t, writer, "m", "a", "1")
		index := watchAt(t, dial(t, address), watchRequest("m")).nextCount(1).GetAnswer().GetAppliedIndex()

		again := watchRequest("m")
		again.AfterIndex = index
		quiet := watchAt(t, dial(t, address), again)
		add(t, writer, "m", "a", "2")
		if m := quiet.nextCount(2); m.GetAnswer().GetAppliedIndex() <= index { // and not 1 once more
			t.Errorf("answer at index %d after %d", m.GetAnswer().GetAppliedIndex(), index)
		}
		if m := watchAt(t, dial(t, address), again).nextCount(2); !m.GetGap() {
			t.Error("what was counted while nobody watched is not marked with a gap")
		}
		again.AfterIndex = 1 << 40
		ahead := watchAt(t, dial(t, address), again)
		if !ahead.stream.Receive() || ahead.stream.Msg().GetAnswer() != nil {
			t.Errorf("a member behind the watch answers %v, %v; want a sign of life only", ahead.stream.Msg(), ahead.stream.Err())
		}
	})
}

// A watch outlives the deadlines of requests, and ends with the server.
func TestWatch_EndsWithTheServer(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		writer := cluster.Client()
		if _, err := writer.AddValues(t.Context(), "m", "a", []int64{1}, nil, ""); err != nil {
			t.Fatal(err)
		}
		w := watchAt(t, c, watchRequest("m"))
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
			t.Errorf("answer of a stopped server: %v", w.stream.Msg())
		}
		if got := rejectionOf(w.stream.Err()); got.code != "unavailable" || got.reason != "shutting_down" {
			t.Errorf("watch ends with %v, want unavailable shutting_down", got)
		}
		if took := time.Since(began); took > 10*time.Second {
			t.Errorf("stopping took %v", took)
		}
	})
}

func TestWatch_Refuses(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		f := func(m *dmtv1.WatchRequest, want string) {
			t.Helper()
			w := watchAt(t, c, m)
			if w.stream.Receive() {
				t.Errorf("%v: answer %v", m, w.stream.Msg())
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

// JSON is as strict where answers stream.
func TestWatch_RefusesUnknownKeys(t *testing.T) {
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
		res, err := c.http.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		defer res.Body.Close()
		answer, err := io.ReadAll(res.Body)
		if err != nil || !strings.Contains(string(answer), `"invalid_argument"`) || !strings.Contains(string(answer), `"field":"evry"`) {
			t.Errorf("answer %q, %v; want invalid_argument that names evry", answer, err)
		}
	})
}

// What was counted while a watch resumes is answered, also when this member
// hears of it only then.
func TestWatch_ResumesAtAMemberThatIsBehind(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 3)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		leader := cluster.Leader()
		writer := dial(t, cluster.Addr(leader))
		add(t, writer, "m", "a", "0")
		for i := range uint64(10) {
			again := watchRequest("m")
			again.AfterIndex = watchAt(t, dial(t, cluster.Addr(leader)), watchRequest("m")).nextCount(i + 1).GetAnswer().GetAppliedIndex()
			done := make(chan struct{})
			go func() {
				defer close(done)
				if _, err := cluster.Client().AddValues(ctx, "m", "a", []int64{1}, nil, ""); err != nil {
					t.Error(err)
				}
			}()
			watchAt(t, dial(t, cluster.Addr((leader+1)%3)), again).nextCount(i + 2)
			<-done
		}
	})
}
