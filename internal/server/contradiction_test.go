package server_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestSenders_ListsPointsThatContradictThemselves(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		start := time.Now()

		// Each value is in the bucket (1, 2], but the sum claims the given mean.
		send := func(prefix string, count, mean float64) {
			const cumulative = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
			export := exportOf("web", prefix+"_otlp", cumulative, start, time.Now(), uint64(count))
			export.ResourceMetrics[0].ScopeMetrics[0].Metrics[0].GetExponentialHistogram().DataPoints[0].Sum = new(count * mean)
			body, err := proto.Marshal(export)
			if err != nil {
				t.Fatal(err)
			}
			postExport(t, c.Addr(0), "application/x-protobuf", "", body)

			sample := func(suffix, le string, v float64) []byte {
				return writetest.Sample(writetest.Labels("__name__", prefix+"_classic"+suffix, "instance", "web", "le", le), time.Now(), v)
			}
			remoteWrite(t, c.Addr(0), writetest.Compressed(
				sample("_bucket", "1", 0), sample("_bucket", "2", count), sample("_bucket", "+Inf", count), sample("_sum", "", count*mean)))
		}
		for _, count := range []float64{0, 100, 200} {
			time.Sleep(30 * time.Second)
			send("good", count, 1.5)
			send("bad", count, 0.0015)
		}

		for _, name := range []string{"good_otlp", "good_classic", "bad_otlp", "bad_classic"} {
			got, err := c.Client().Senders(t.Context(), name)
			if err != nil {
				t.Fatal(err)
			}

			isListed := slices.ContainsFunc(got.Outcomes, func(o client.SenderOutcome) bool {
				return o.Outcome == "counted" && o.Reason == "contradictory" && o.Effect == "suspect" && o.Values == 200
			})
			if want := strings.HasPrefix(name, "bad"); isListed != want {
				t.Errorf("Senders(%s) = %+v, want a contradiction to be %v", name, got.Outcomes, want)
			}
			wantCount(t, c.Addr(0), name+"{*}", 200)
		}
	})
}
