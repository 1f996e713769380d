package remotewrite

import (
	"log/slog"
	"math"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestSeriesTable_KeepsOnlyValidHistogramsThatFit(t *testing.T) {
	var log strings.Builder
	o := Options{
		Table:      &SeriesTable{MaxBytes: 4 * knownSeriesBytes},
		Collisions: intake.NewCollisions(100, slog.New(slog.NewTextHandler(&log, nil))),
	}
	at := time.Unix(1e9, 0)
	f := func(series []byte, want int) {
		t.Helper()
		if _, err := DecodeV1(writetest.Request(series), o); err != nil || len(o.Table.series) != want {
			t.Errorf("DecodeV1(%q) = %v with %d series in the table, want %d", series, err, len(o.Table.series), want)
		}
	}
	named := func(name string) []byte {
		return writetest.Histogram(writetest.Labels("__name__", name), at, new(dto.Histogram))
	}

	f(named(""), 0)
	f(writetest.Sample(writetest.Labels("__name__", "up"), at, math.Float64frombits(staleBits)), 0)
	f(named("a_b"), 1)
	f(named("a_b"), 1)
	f(named("a.b"), 2)
	f(named("a_b"), 3)
	if !strings.Contains(log.String(), "counted as one metric") {
		t.Errorf("log = %q, want the collision with a cached name", log.String())
	}

	f(named("c"), 3)
	o.Table.Reset()
	f(named("c"), 1)
}
