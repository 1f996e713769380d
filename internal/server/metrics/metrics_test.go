package metrics

import (
	"bufio"
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/encoding/protodelim"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/window"
)

func scrape(t *testing.T, m *Metrics, want ...string) string {
	t.Helper()
	w := httptest.NewRecorder()
	m.Handler(slog.Default()).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/metrics", nil))
	for _, line := range want {
		if !strings.Contains(w.Body.String(), "\n"+line+"\n") {
			t.Errorf("/metrics lacks %s", line)
		}
	}
	return w.Body.String()
}

func TestObserveRequest_TimesOnlyAcknowledgedClientWrites(t *testing.T) {
	m, write := New(), route.NewContext(t.Context(), &route.Route{Kind: route.Ingest})
	m.ObserveRequest(write, "/any.Service/Put", false, 1*time.Second, nil)
	m.ObserveRequest(write, "/any.Service/Put", true, 2*time.Second, nil)
	m.ObserveRequest(write, "/any.Service/Put", false, 4*time.Second, errors.New("failed"))
	m.ObserveRequest(t.Context(), "Get", false, 8*time.Second, nil)
	scrape(t, m, "dmt_ingest_ack_seconds_sum 1", `dmt_requests_total{code="ok",method="Put"} 2`)
}

func TestWrapUnary_DoesNotTimeSalvageLookups(t *testing.T) {
	m, write := New(), route.NewContext(t.Context(), &route.Route{Kind: route.Ingest})
	call := m.WrapUnary(func(context.Context, connect.AnyRequest) (connect.AnyResponse, error) {
		return connect.NewResponse(&dmtv1.HandInStreamsResponse{}), nil
	})
	for _, checkpoint := range [][]byte{nil, nil, {1}} {
		if _, err := call(write, connect.NewRequest(&dmtv1.HandInStreamsRequest{Streams: []*dmtv1.SalvagedStream{{Memory: checkpoint}}})); err != nil {
			t.Fatal(err)
		}
	}
	scrape(t, m, "dmt_ingest_ack_seconds_count 1")
}

func TestRegisterState_OmitsDisabledLimits(t *testing.T) {
	m := New()
	m.RegisterState(func() *State {
		return &State{MetricStreams: 3, CertificateExpiry: time.Unix(9, 0), Limits: []*dmtv1.Limit{{Name: "streams", Limit: 5}, {Name: "nodes"}}}
	})
	text := scrape(t, m, `dmt_limit{limit="streams"} 5`, "dmt_store_metric_streams 3", "dmt_certificate_expiry_seconds 9")
	if strings.Contains(text, `limit="nodes"`) {
		t.Error("/metrics shows a disabled limit")
	}
}

func TestHandler_OffersNativeHistogramsInProtobuf(t *testing.T) {
	m := New()
	m.ObserveQuery(window.Stale, 1, 3*time.Millisecond)
	scrape(t, m, `dmt_query_seconds_bucket{read="stale",le="0.005"} 1`)

	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics", nil)
	r.Header.Set("Accept", "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily;encoding=delimited")
	m.Handler(slog.Default()).ServeHTTP(w, r)
	filled, body := 0, bufio.NewReader(w.Body)
	for family := new(dto.MetricFamily); protodelim.UnmarshalFrom(body, family) == nil; {
		for _, series := range family.GetMetric() {
			h := series.GetHistogram()
			if h != nil && (h.GetSchema() != 4 || len(h.GetBucket()) == 0) {
				t.Errorf("%s has schema %d and %d classic buckets, want schema 4 and both kinds", family.GetName(), h.GetSchema(), len(h.GetBucket()))
			}
			filled += len(h.GetPositiveDelta())
		}
	}
	if filled != 1 {
		t.Errorf("%d native buckets after one observation, want 1", filled)
	}
}
