package receiver

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// wordProtocol is a minimal protocol. Each word "node/stream/age" of the body is a
// point with one value, and the response lists the outcomes.
func wordProtocol(now time.Time) Protocol {
	return Protocol{
		Name: "words", Method: "Words", WriteError: route.WriteTextError,
		Read: func(r *http.Request) (Payload, error) {
			body, err := io.ReadAll(r.Body)
			return Payload{Body: body}, err
		},
		Decode: func(p Payload) (points []intake.Point, _ Report, _ error) {
			for word := range strings.FieldsSeq(string(p.Body)) {
				f := strings.Split(word, "/")
				age, err := time.ParseDuration(f[2])
				if err != nil {
					return nil, nil, errInvalidBody("bad age")
				}
				points = append(points, intake.Point{
					Metric: "m", Node: f[0], Stream: streamIdentity(f[1]),
					Point: stream.Point{At: now.Add(-age).UnixNano(), Value: new(sketch.Number)},
				})
			}
			return points, &wordReport{}, nil
		},
		Respond: func(w http.ResponseWriter, _ *http.Request, body []byte) error {
			_, err := w.Write(body)
			return err
		},
	}
}

type wordReport []string

func (r *wordReport) Reject(_ intake.Point, why *intake.Rejection) { *r = append(*r, why.Reason) }
func (r *wordReport) Rejections() intake.RejectionSummaries        { return nil }
func (r *wordReport) Outcomes() *outcome.Tally                     { return new(outcome.Tally) }
func (r *wordReport) Finish() []byte                               { return []byte(strings.Join(*r, " ")) }
func (r *wordReport) RecordVerdict(_ intake.Point, v stream.Verdict, err error) {
	if err != nil {
		*r = append(*r, err.Error())
		return
	}
	*r = append(*r, v.String())
}

func post(t *testing.T, h http.Handler, body string) string {
	w := httptest.NewRecorder()
	ctx := route.NewContext(t.Context(), &route.Route{Kind: route.Ingest})
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, "/", strings.NewReader(body)))
	return w.Body.String()
}

func wantMetrics(t *testing.T, rc *Receiver, lines ...string) {
	t.Helper()
	text := post(t, rc.Metrics.Handler(slog.Default()), "")
	for _, line := range lines {
		if !strings.Contains(text, "\n"+line+"\n") {
			t.Errorf("/metrics lacks %s", line)
		}
	}
}

func TestProtocol_SharesDeduplicationLimitsAndMetrics(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{Nodes: 1, Streams: 2})
		h := rc.HTTPHandler(wordProtocol(time.Now()))
		f := func(body, want string) {
			t.Helper()
			if got := post(t, h, body); got != want {
				t.Errorf("POST %q = %q, want %q", body, got, want)
			}
		}
		if _, err := rc.core.AddValues(t.Context(), &dmtv1.AddValuesRequest{Metric: "m", Node: "a", Values: []int64{1, 2, 3}}); err != nil {
			t.Fatal(err)
		}
		f("a/1/9s a/1/8s", "counted counted")
		f("a/1/8s", "repeated")
		f("b/2/7s a/3/7s a/4/7s a/1/7s", "max_nodes counted max_streams counted")
		f("a/1/x", "bad age"+invalidBodyAdvice+"\n")
		wantMetrics(t, rc,
			"dmt_ingest_values_total 7", "dmt_ingest_sketches_total 5", "dmt_ingest_ack_seconds_count 3",
			`dmt_ingest_batches_total{outcome="applied"} 4`, `dmt_ingest_batches_total{outcome="duplicate"} 1`,
			`dmt_ingest_batches_total{outcome="refused"} 2`, `dmt_requests_total{code="invalid_argument",method="Words"} 1`,
			`dmt_ingest_refused_sketches_total{reason="max_nodes"} 1`, `dmt_ingest_refused_sketches_total{reason="max_streams"} 1`)
		if got := rc.Node.Stats().Storage.Values; got != 7 {
			t.Errorf("%d values are stored, want 7", got)
		}
	})
}

func TestProtocol_ConcurrentRetriesAreRecordedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		h := rc.HTTPHandler(wordProtocol(time.Now()))
		var all sync.WaitGroup
		for range 20 {
			all.Go(func() { post(t, h, "a/1/1s b/2/1s") })
		}
		all.Wait()
		wantMetrics(t, rc, "dmt_ingest_values_total 2", `dmt_ingest_batches_total{outcome="duplicate"} 38`)
	})
}

func TestIngestForwardedPoints_ChoosesTheDecoderByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		for _, name := range []string{otlpProtocolName, remoteWriteV1ProtocolName} {
			rc.HTTPHandler(Protocol{Name: name, Decode: func(Payload) ([]intake.Point, Report, error) { return nil, &wordReport{name}, nil }})
		}
		for _, name := range []string{otlpProtocolName, remoteWriteV1ProtocolName} {
			res, err := rc.IngestForwardedPoints(t.Context(), &dmtv1.PeerExportRequest{Protocol: name})
			if err != nil || string(res.GetBody()) != name {
				t.Errorf("IngestForwardedPoints(protocol %q) = %v, %v, want that decoder", name, res, err)
			}
		}
		for _, name := range []string{"", "future"} {
			_, err := rc.IngestForwardedPoints(t.Context(), &dmtv1.PeerExportRequest{Protocol: name})
			if connect.CodeOf(err) != connect.CodeUnimplemented {
				t.Errorf("IngestForwardedPoints(protocol %q) = %v, want unimplemented", name, err)
			}
		}
	})
}

func TestProtocol_SplitsLargeRequestsIntoEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const streams = 8000
		rc := newTestReceiver(t, validate.Limits{})
		h := rc.HTTPHandler(wordProtocol(time.Now()))
		var body strings.Builder
		for i := range streams {
			fmt.Fprintf(&body, "%0256d/%d/1s ", 0, i)
		}
		before, _ := rc.Node.Store().Applied()
		counted := strings.Count(post(t, h, body.String()), "counted")
		after, _ := rc.Node.Store().Applied()
		if stored := rc.Node.Stats().Storage.Values; counted != streams || stored != streams || after-before < 2 {
			t.Errorf("%d points reported and %d stored in %d entries, want %d in at least 2", counted, stored, after-before, streams)
		}
	})
}

// streamIdentity returns the identity of a stream that has a sender of its own.
func streamIdentity(name string) stream.Identity {
	key := intake.StreamKey(intake.Hash(nil), []byte(name))
	return stream.Identity{Key: key, LegacyKey: key, Sender: &stream.Sender{ID: intake.Hash([]byte(name))}}
}
