package webui

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestNodes_AreComparedOnRequestInALongWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, get := serveUI(t)

		// Each step of the graph has many days, so one bucket in each is enough.
		add := func(metric string, values, podsPerStep int) {
			s := sketch.New(sketch.DefaultPrecision)
			for range values {
				s.AddInt(1)
			}
			encoded, _ := s.MarshalBinary() // never fails

			var deltas []storage.Delta
			for i := range 1000 {
				pod, step := i%100, i/100
				if pod < podsPerStep {
					deltas = append(deltas, storage.Delta{
						Metric: metric, Node: fmt.Sprint((step*podsPerStep + pod) % 100), Sketch: encoded, Count: s.Count(),
						Start: time.Now().AddDate(0, 0, -1-30*step).Unix() / 10 * 10,
					})
				}
			}
			batch := storage.Batch{Producer: storage.ProducerID{metric[1]}, Seq: 1, SeenMs: node.ClockMs(), Deltas: deltas}
			if _, err := node.Ingest(t.Context(), []storage.Batch{batch}); err != nil {
				t.Fatal(err)
			}
		}
		add("steady", 1000, 100)
		add("replaced", 1000, 10)
		add("sparse", 1, 100)

		for query, want := range map[string]bool{
			"steady&last=7000d": false, "steady&last=7000d&compare": true, "steady&last=90d": true,
			"replaced&last=7000d": true, "sparse&last=7000d": true,
		} {
			_, body := get("/metric?metric=" + query)
			if got := strings.Contains(body, `<div id="nodes"`); got != want || got == strings.Contains(body, "Compare all nodes") {
				t.Errorf("%s: has the table instead of its link: %v, want %v", query, got, want)
			}
		}
	})
}
