package receiver

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/auth"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

// infBucketSeries returns a classic histogram that has only the +Inf bucket.
func infBucketSeries(node string, at time.Time, count float64) []byte {
	return writetest.Sample(writetest.Labels("__name__", "lat_bucket", "instance", node, "le", "+Inf"), at, count)
}

func postRemoteWrite(t *testing.T, h http.Handler, message string, series ...[]byte) *httptest.ResponseRecorder {
	w, ctx := httptest.NewRecorder(), route.NewContext(t.Context(), &route.Route{Kind: route.Ingest})
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/", bytes.NewReader(writetest.Compressed(series...)))
	r.Header.Set("Content-Type", "application/x-protobuf;proto="+message)
	r.Header.Set("Content-Encoding", "snappy")
	h.ServeHTTP(w, r)
	return w
}

func TestClassic_RejectionsReachTheSender(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{Streams: 1})
		h := rc.RemoteWriteHandler(remotewrite.Options{})
		f := func(want string, series ...[]byte) {
			t.Helper()
			if got := postRemoteWrite(t, h, messageTypeV1, series...).Body.String(); !strings.Contains(got, want) {
				t.Errorf("POST = %q, want %q", got, want)
			}
		}
		f("in the future", infBucketSeries("a", time.Now().Add(time.Hour), 9))
		f("", infBucketSeries("a", time.Now(), 1), infBucketSeries("b", time.Now(), 1))
		time.Sleep(15 * time.Second)
		f("max_streams", infBucketSeries("a", time.Now(), 3), infBucketSeries("b", time.Now(), 3))
		wantMetrics(t, rc, "dmt_ingest_values_total 2", `dmt_remote_write_assembly_total{event="complete"} 4`, `dmt_remote_write_histograms_total{outcome="refused"} 3`)
	})
}

func TestClassic_BacklogIsRetriedAndNotDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		h := rc.RemoteWriteHandler(remotewrite.Options{})
		var series [][]byte
		for k := range 5000 {
			series = append(series, infBucketSeries("a", time.Now().Add(time.Duration(k-5000)*time.Second/2), float64(k)))
		}
		for _, want := range []int{http.StatusServiceUnavailable, http.StatusNoContent} {
			if w := postRemoteWrite(t, h, messageTypeV1, series...); w.Code != want {
				t.Errorf("POST = %d %s, want %d", w.Code, w.Body, want)
			}
			time.Sleep(15 * time.Second)
		}
		wantMetrics(t, rc, "dmt_ingest_values_total 4999")
	})
}

// The background loop commits without a token, so the token's scope must be checked before
// assembly.
func TestClassic_ChecksTheTokenBeforeAssembly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		rc.RemoteWriteHandler(remotewrite.Options{})
		rc.CallerByName = func(string) *auth.Caller { return nil }
		res, err := rc.commitPayload(t.Context(), &dmtv1.PeerExportRequest{Protocol: remoteWriteV1ProtocolName, Token: "revoked", Body: writetest.Request(infBucketSeries("a", time.Now(), 1))})
		if err != nil || len(res.GetRefusals()) != 1 {
			t.Errorf("commitPayload = %v, %v, want one rejection", res, err)
		}
		wantMetrics(t, rc, "dmt_remote_write_assembly_bytes 0")
	})
}

func TestClassic_ConcurrentShardsCountOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		h, begin := rc.RemoteWriteHandler(remotewrite.Options{}), time.Now()
		var shards sync.WaitGroup
		for _, le := range []string{"1", "1", "2", "+Inf", "+Inf"} {
			shards.Go(func() {
				for k := range 15 {
					var series [][]byte
					for node := range 5 {
						labels := writetest.Labels("__name__", "lat_bucket", "instance", fmt.Sprint(node), "le", le)
						series = append(series, writetest.Sample(labels, begin.Add(time.Duration(k)*time.Second), float64(7+k)))
					}
					postRemoteWrite(t, h, messageTypeV1, series...)
					time.Sleep(time.Second)
				}
			})
		}
		shards.Wait()
		time.Sleep(2 * assemblyInterval)
		wantMetrics(t, rc, "dmt_ingest_values_total 70", `dmt_remote_write_assembly_total{event="complete"} 75`)
	})
}

// One batch has the scrapes of two replicas, and the older scrape arrived last.
func TestClassic_CommitsReplicasInTimeOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rc := newTestReceiver(t, validate.Limits{})
		h, now := rc.RemoteWriteHandler(remotewrite.Options{}), time.Now()
		scrape := func(replica string, age time.Duration, count float64) []byte {
			labels := writetest.Labels("__name__", "lat_bucket", "__replica__", replica, "instance", "a", "le", "+Inf")
			return writetest.Sample(labels, now.Add(-age), count)
		}
		postRemoteWrite(t, h, messageTypeV1, scrape("x", 0, 9), scrape("y", 5*time.Minute, 2))
		time.Sleep(time.Minute)
		wantMetrics(t, rc, "dmt_ingest_values_total 7")
	})
}
