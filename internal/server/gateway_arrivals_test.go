package server_test

import (
	"net/http"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

// scrapeEveryMinute sends ten scrapes of a target with 10 values a second. The last is at the given time,
// and has some more values.
func scrapeEveryMinute(t *testing.T, address, node string, last time.Time, extra uint64) {
	t.Helper()
	for i := range uint64(10) {
		count := 600*i + extra*(i/9)
		h := &dto.Histogram{
			SampleCount: &count,
			SampleSum:   new(float64(count) / 2),
			Bucket:      []*dto.Bucket{{UpperBound: new(1.0), CumulativeCount: &count}},
		}
		series := writetest.Classic("pay", last.Add(-time.Duration(9-i)*time.Minute), h, "instance", node)

		status, response := remoteWrite(t, address, writetest.Compressed(series...))
		if status != http.StatusNoContent {
			t.Fatalf("write = %d %q, want 204", status, response)
		}
		if i == 0 {
			time.Sleep(15 * time.Second) // until the first scrape is assembled
		}
	}
}

func TestGateway_ReadsScrapesThatHaveArrivedInAllClusters(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		a, b := startTwoClusters(t)
		current := dial(t, startGateway(t, nil, a, b).Addr())

		minute := time.Now().Truncate(time.Minute).Add(2 * time.Minute)
		time.Sleep(time.Until(minute.Add(-30 * time.Second)))
		scrapeEveryMinute(t, a.Addr(0), "arrived", minute.Add(2*time.Second), 120)
		scrapeEveryMinute(t, b.Addr(0), "due", minute.Add(-53*time.Second), 0)
		time.Sleep(time.Until(minute.Add(4 * time.Second)))

		arrived := instantQuery(`sum(rate(pay_count{instance="arrived"}[135s]))`)
		wantPage(t, dial(t, a.Addr(0)), arrived, http.StatusOK, `"11"]`)
		wantPage(t, current, arrived, http.StatusOK, `"11"]`)
		wantPage(t, current, instantQuery(`sum(rate(pay_count[135s]))`), http.StatusOK, `"20"]`)
	})
}
