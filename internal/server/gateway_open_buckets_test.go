package server_test

import (
	"net/http"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestGateway_WarnsAboutHistogramsWithoutBuckets(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		for i := range uint64(3) {
			at := time.Now().Add(time.Duration(i)*15*time.Second - 2*time.Minute)
			h := &dto.Histogram{SampleCount: new(i), SampleSum: new(float64(5 * i))}
			series := writetest.Classic("lat", at, h, "instance", "web-3", "job", "bare")

			status, response := remoteWrite(t, a.Addr(0), writetest.Compressed(series...))
			if status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
		time.Sleep(30 * time.Second) // until the scrapes are assembled

		const warning = "histograms without buckets"
		c := dial(t, startGateway(t, nil, a, b).Addr())
		wantPage(t, c, instantQuery(`histogram_quantile(0.99, sum(rate(lat{job="bare"}[5m])))`), http.StatusOK, `"NaN"`, warning)
		wantPage(t, c, instantQuery(`histogram_fraction(0, 100, sum(rate(lat[5m])))`), http.StatusOK, `"0.6"`, warning)
	})
}
