//go:build unix

package query

import (
	"compress/gzip"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// incidentsDir has traces of Online Boutique with injected faults, converted from the data of Nezha (Yu et al., 2023).
// They are too large for the repository.
const incidentsDir = "../../../../shared/incidents"

// readIncidentRows visits the rows of a CSV file in incidentsDir, and skips the benchmark without it.
func readIncidentRows(b *testing.B, name string, visit func(row []string)) {
	file, err := os.Open(filepath.Join(incidentsDir, name))
	if errors.Is(err, fs.ErrNotExist) {
		b.Skip("needs the recorded incidents")
	} else if err != nil {
		b.Fatal(err)
	}
	defer file.Close()

	var text io.Reader = file
	if strings.HasSuffix(name, ".gz") {
		if text, err = gzip.NewReader(file); err != nil {
			b.Fatal(err)
		}
	}

	rows := csv.NewReader(text)
	for isHeader := true; ; isHeader = false {
		row, err := rows.Read()
		switch {
		case errors.Is(err, io.EOF):
			return
		case err != nil:
			b.Fatal(err)
		case !isHeader:
			visit(row)
		}
	}
}

// recording has the durations of the calls to each service in buckets of ten seconds, and the spans of its faults.
type recording struct {
	calls  map[int64]map[string]*sketch.Sketch
	quiet  map[string]window.Span // by day
	faults []recordedFault
}

type recordedFault struct {
	day, service string
	span         window.Span
}

func readRecording(b *testing.B) recording {
	number := func(text string) int64 {
		n, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			b.Fatal(err)
		}
		return n
	}
	r := recording{calls: make(map[int64]map[string]*sketch.Sketch), quiet: make(map[string]window.Span)}

	readIncidentRows(b, "spans.csv.gz", func(row []string) {
		at, kind, peer, duration := number(row[0]), row[3], row[4], number(row[5])
		if kind != "client" {
			return
		}
		if r.calls[at] == nil {
			r.calls[at] = make(map[string]*sketch.Sketch)
		}
		if r.calls[at][peer] == nil {
			r.calls[at][peer] = sketch.New(sketch.DefaultPrecision)
		}
		r.calls[at][peer].AddInt(duration)
	})

	// The quiet comparisons of a day are ascending, and together cover its quiet time.
	readIncidentRows(b, "cases.csv", func(row []string) {
		day, _, _ := strings.Cut(row[0], "T")
		service, _, _ := strings.Cut(row[2], "-")
		span := window.Span{From: number(row[5]), To: number(row[6])}

		if row[1] != "none" {
			r.faults = append(r.faults, recordedFault{day, service, span})
		} else if quiet, ok := r.quiet[day]; ok {
			r.quiet[day] = window.Span{From: quiet.From, To: span.To}
		} else {
			r.quiet[day] = window.Span{From: number(row[3]), To: span.To}
		}
	})
	return r
}

// replay returns the deltas of a span of the recording, moved so that it starts at a time. The format gives the metric
// of a service.
func (r recording) replay(b *testing.B, span window.Span, start int64, format string) (deltas []storage.Delta) {
	for at := span.From; at < span.To; at += 10 {
		for service, s := range r.calls[at] {
			encoded, err := s.MarshalBinary()
			if err != nil {
				b.Fatal(err)
			}
			metric := fmt.Sprintf(format, service)
			deltas = append(deltas, storage.Delta{Metric: metric, Node: "n", Start: start + at - span.From, Sketch: encoded, Count: s.Count()})
		}
	}
	return deltas
}

// BenchmarkChanges_RecordedFaults replays each fault after the quiet time of its day, and searches the last five minutes.
// A fault is found if a rise of its service is listed; the front end is never called, so any rise counts for it. Quiet
// time is searched every 30 s.
func BenchmarkChanges_RecordedFaults(b *testing.B) {
	recorded := readRecording(b)

	for name, format := range map[string]string{"one name": "call_us{job=%q}", "a name for each": "%s_us"} {
		b.Run(name, func(b *testing.B) {
			node, forwarder := nodetest.Open(b)
			reader := NewReader(node, forwarder, nodetest.NoOutcomes{}, func(window.Read, int, time.Duration) {})
			listRises := func(end int64) []window.MetricChange {
				got, err := Changes(b.Context(), reader, window.ChangesQuery{Span: window.Span{From: end - 300, To: end}}, reader.Now(), ChangesOptions{})
				if err != nil {
					b.Fatal(err)
				}
				return slices.DeleteFunc(got.Changes, func(c window.MetricChange) bool { return c.Change != window.Slower })
			}

			// Each replay has its own two hours, so that none is the history of another.
			var faultStarts []int64
			quietSpans := make(map[string]window.Span)
			for i, f := range recorded.faults {
				start, quiet := int64(1_700_000_000+7200*i), recorded.quiet[f.day]
				faultStarts = append(faultStarts, start+quiet.Seconds())
				quietSpans[f.day] = window.Span{From: start, To: faultStarts[i]}
				ingestDeltas(b, node, append(recorded.replay(b, quiet, start, format), recorded.replay(b, f.span, faultStarts[i], format)...))
			}

			var found, quietRises, looks float64
			for b.Loop() {
				found, quietRises, looks = 0, 0, 0
				for i, f := range recorded.faults {
					isFault := func(c window.MetricChange) bool {
						return c.After.Span.To > faultStarts[i]+10 && (f.service == "frontend" || strings.Contains(string(c.Metric), f.service))
					}
					if slices.ContainsFunc(listRises(faultStarts[i]+f.span.Seconds()), isFault) {
						found++
					}
				}

				for _, quiet := range quietSpans {
					for end := quiet.From + 120; end <= quiet.To; end += 30 {
						quietRises += float64(len(listRises(end)))
						looks++
					}
				}
			}

			b.ReportMetric(found, "found")
			b.ReportMetric(quietRises, "quiet-rises")
			b.ReportMetric(looks, "quiet-searches")
		})
	}
}
