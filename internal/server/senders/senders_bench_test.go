package senders

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// BenchmarkRefresh reports the compressed size of a refresh if names with a UUID fill one kind of rows.
func BenchmarkRefresh(b *testing.B) {
	f := func(reason outcome.Reason) {
		b.Run(reason.Code, func(b *testing.B) {
			v := newView()
			random := rand.New(rand.NewPCG(1, 1))
			for range 10_000 {
				name := fmt.Sprintf("order_%016x%016x_checkout_ms", random.Uint64(), random.Uint64())

				var tally outcome.Tally
				tally.Add(reason, outcome.Point{Metric: window.Metric(name), Node: "web-1", Values: 1})
				v.table.Record(&tally)
			}

			var compressed bytes.Buffer
			for b.Loop() {
				body, err := proto.Marshal(v.Local(&dmtv1.PeerSendersRequest{NotableOnly: true}))
				if err != nil {
					b.Fatal(err)
				}

				compressed.Reset()
				w := gzip.NewWriter(&compressed)
				_, err = w.Write(body)
				if err := errors.Join(err, w.Close()); err != nil {
					b.Fatal(err)
				}
			}
			b.ReportMetric(float64(compressed.Len())/1000, "kB")
		})
	}
	f(nodeLoss(api.ReasonTooManySeries))
	f(nodeLoss("memory"))
	f(outcome.Rejection("max_metrics", "the cluster has reached --max-metrics"))
	f(intake.ReasonIgnoredName)
}
