package otlp

import (
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"

	"github.com/distributed-median-tracker/dmt/window"
)

// FuzzDecode decodes arbitrary bodies. It checks that each point has a valid metric and node, and
// that package stream does not panic on it.
func FuzzDecode(f *testing.F) {
	files, err := filepath.Glob("testdata/go-sdk/*.bin")
	if err != nil {
		f.Fatal(err)
	}
	for _, file := range files {
		body, err := os.ReadFile(file)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(body, false)
		var data metrics.MetricsData
		if err := proto.Unmarshal(body, &data); err != nil {
			f.Fatal(err)
		}
		if body, err = protojson.Marshal(&data); err != nil {
			f.Fatal(err)
		}
		f.Add(body, true)
	}
	f.Fuzz(func(t *testing.T, body []byte, json bool) {
		format := Protobuf
		if json {
			format = JSON
		}
		points, response, err := Decode(body, format, Options{Values: true})
		if err != nil {
			return
		}
		for _, p := range points {
			if m, err := window.ParseMetric(string(p.Metric)); err != nil || m != p.Metric {
				t.Errorf("metric %q: %v", p.Metric, err)
			}
			if err := window.CheckNode(p.Node); err != nil {
				t.Error(err)
			}
			r, _ := applyPoint(t, nil, p, noon)
			response.RecordVerdict(p, r.Verdict, r.Invalid)
		}
		if text := response.Text(); len(text) > 8<<10 {
			t.Errorf("the response text has %d bytes", len(text))
		}
		response.Encode(format)
	})
}
