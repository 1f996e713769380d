package otlp

import (
	"bytes"
	"errors"
	"runtime"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// nest wraps b in length-delimited fields, of which the first is outermost.
func nest(b []byte, path ...protowire.Number) []byte {
	for _, n := range slices.Backward(path) {
		b = protowire.AppendBytes(protowire.AppendTag(nil, n, protowire.BytesType), b)
	}
	return b
}

// exportWithPoints returns a request whose only metric is a delta histogram.
func exportWithPoints(name string, point []byte, n int) []byte {
	host := nest(append(nest([]byte("host.name"), 1), nest([]byte("a"), 2, 1)...), 1, 1)
	histogram := append(bytes.Repeat(nest(point, 1), n), 2<<3, 1)
	return nest(append(host, nest(append(nest([]byte(name), 1), nest(histogram, 10)...), 2, 2)...), 1)
}

func TestDecode_RejectsHugeRequestsBeforeAllocating(t *testing.T) {
	f := func(name string, format Format, body []byte, want string) {
		t.Helper()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, _, err := Decode(body, format, Options{})
		runtime.ReadMemStats(&after)
		if got := after.TotalAlloc - before.TotalAlloc; err == nil || !strings.Contains(err.Error(), want) || got > 1<<20 {
			t.Errorf("Decode(%s) = %v after allocating %d bytes, want %q and at most 1 MiB", name, err, got, want)
		}
	}
	tooLarge, emptyPoints := intake.ErrTooLarge.Error(), exportWithPoints("m", nil, 700_000)
	f("empty points", Protobuf, emptyPoints, tooLarge)
	f("empty points after a group", Protobuf, append([]byte{15<<3 | 3, 15<<3 | 4}, emptyPoints...), tooLarge)
	f("buckets", Protobuf, exportWithPoints("m", nest(make([]byte, 6<<20), 8, 2), 1), tooLarge)
	f("split buckets", Protobuf, exportWithPoints("m", bytes.Repeat(nest([]byte{1}, 8, 2), 1000), 1), "too many fields")
	f("nested arrays", Protobuf, exportWithPoints("m", nest(nest(nil, slices.Repeat([]protowire.Number{5, 1}, maxDepth)...), 1, 2), 1), "too deeply")
	f("empty resources", JSON, []byte(`{"resourceMetrics":[{}`+strings.Repeat(",{}", 700_000)+`]}`), tooLarge)
}

// A small request can hold very many empty points, or one long name that every point's key repeats.
func TestDecode_BoundsPointsAndTheirKeys(t *testing.T) {
	testenv.Long(t)
	f := func(name string, points int) {
		t.Helper()
		if _, _, err := Decode(exportWithPoints(name, nil, points), Protobuf, Options{}); !errors.Is(err, intake.ErrTooLarge) {
			t.Errorf("Decode(%d points, name of %d bytes) = %v, want ErrTooLarge", points, len(name), err)
		}
	}
	f("m", 120_000)
	f(strings.Repeat("\x00", 1<<20), 300)
}

func TestDecode_BoundsTheBucketsOfAPoint(t *testing.T) {
	points, response, err := Decode(exportWithPoints("m", nest(bytes.Repeat([]byte{1}, intake.MaxBuckets+1), 8, 2), 1), Protobuf, Options{})
	if err != nil || len(points) != 0 || rejectedFor(response, "too_many_buckets") != 1 {
		t.Errorf("Decode = %d points, %+v, %v, want too_many_buckets", len(points), response, err)
	}
}

func TestDecode_AcceptsAFullCollectorBatch(t *testing.T) {
	const batch, buckets = 8192, 160
	point := protowire.AppendFixed64([]byte{4<<3 | 1}, 2*buckets)
	for _, sign := range []protowire.Number{8, 9} {
		point = append(point, nest(bytes.Repeat([]byte{1}, buckets), sign, 2)...)
	}
	for i := range byte(16) {
		point = append(point, nest(append(nest([]byte{'a' + i}, 1), nest([]byte("value"), 2, 1)...), 1)...)
	}
	if points, _, err := Decode(exportWithPoints("m", point, batch), Protobuf, Options{}); err != nil || len(points) != batch {
		t.Errorf("Decode = %d points, %v, want %d", len(points), err, batch)
	}
}

func TestDecode_ReportsContentInUnknownFields(t *testing.T) {
	f := func(body, want string) {
		t.Helper()
		_, response, err := Decode([]byte(body), JSON, Options{})

		var got string
		if err != nil {
			got = err.Error()
		} else {
			got = response.Text()
		}
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("Decode(%s) reports %q, want %q", body, got, want)
		}
	}
	f(`{}`, "")
	f(`{"resourceMetrics":[{"scopeMetrics":[{"metrics":[]}]}]}`, "")
	f(`{"later":1,"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","gauge":{}}]}]}]}`, "")
	f(`{"resourceSpans":[{}]}`, "resourceSpans")
	f(`{"resourceMetrics":[{"instrumentationLibraryMetrics":[{}]}]}`, "instrumentationLibraryMetrics")
	f(`{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","Histogram":{}}]}]}]}`, warnNoData.Message)
}

func TestBeginsAsExport_TellsDamagedExportsFromJunk(t *testing.T) {
	export, err := proto.Marshal(request(attrs("host.name=a"), histogram("latency", delta, fortyTwo(1))))
	if err != nil {
		t.Fatal(err)
	}

	nameAt := bytes.Index(export, []byte("latency"))
	for n := range len(export) + 1 {
		if got := BeginsAsExport(export[:n], Protobuf); got != (n > nameAt) {
			t.Errorf("BeginsAsExport(%d of %d bytes) = %v, with the name at %d", n, len(export), got, nameAt)
		}
	}

	for text, want := range map[string]bool{`{"resourceMetrics":[{"scopeMetrics":[{`: true, `{"scope_metrics"`: true, `{"a":`: false} {
		if got := BeginsAsExport([]byte(text), JSON); got != want {
			t.Errorf("BeginsAsExport(%s) = %v, want %v", text, got, want)
		}
	}
}

func TestDecode_RejectsUnknownFieldsOnlyIfTheyHoldAllPoints(t *testing.T) {
	const empty = `{"resourceMetrics":[{"resource":{"attributes":[],"schemaUrl":"x"},"scopeMetrics":[]}]}`
	_, response, err := Decode([]byte(empty), JSON, Options{})
	if err != nil || response.RejectedCount() != 0 || !strings.Contains(string(response.Encode(JSON)), "schemaUrl") {
		t.Errorf("Decode(%s) = %+v, %v, want only a warning that names schemaUrl", empty, response, err)
	}

	const obsolete = `{"resourceMetrics":[{"instrumentationLibraryMetrics":[{"metrics":[{"histogram":{"dataPoints": [{}]}}]}]}]}`
	if _, _, err := Decode([]byte(obsolete), JSON, Options{}); err == nil || !strings.Contains(err.Error(), "instrumentationLibraryMetrics") {
		t.Errorf("Decode(%s) = %v, want an error that names the field", obsolete, err)
	}
}

func TestDecode_ReportsSkippedPointsBesideOthers(t *testing.T) {
	f := func(second, wantText string, wantLoss bool) {
		t.Helper()
		body := `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"a","gauge":{"dataPoints":[{}]}},` + second + `]}]}]}`
		_, response, err := Decode([]byte(body), JSON, Options{})
		if err != nil {
			t.Fatalf("Decode(%s) = %v", body, err)
		}

		text, hasLoss := response.Text(), len(response.Outcomes().Summaries()) > 0
		if !strings.Contains(text, wantText) || wantText == "" && text != "" || hasLoss != wantLoss {
			t.Errorf("Decode(%s) reports %q and a loss %v, want %q and %v", body, text, hasLoss, wantText, wantLoss)
		}
	}
	f(`{"name":"b","histogram":{"datapoints":[{}]}}`, "datapoints", true)
	f(`{"name":"b","gauge":{"DataPoints": [ {}]}}`, "DataPoints", true)
	f(`{"name":"b","histogram":{"samples":[{}]}}`, "samples", true)
	f(`{"name":"b","Gauge":{"values":[1,[{}]]}}`, "Gauge", true)
	f(`{"name":"b","later":{"a":[1],"b":{}},"metadata":[{"points":[{}]}],"gauge":{"dataPoints":[{"points":[{}]}]}}`, "", false)
	f(`{"name":"b","later":1,"description":"\"dataPoints\":[{","sum":{"data_points":[{}]}}`, "", false)

	const alone = `{"resourceMetrics":[{"scopeMetrics":[{"metrics":[{"name":"m","histogram":{"datapoints":[{}]}}]}]}]}`
	if _, _, err := Decode([]byte(alone), JSON, Options{}); err == nil || !strings.Contains(err.Error(), "datapoints") {
		t.Errorf("Decode(%s) = %v, want an error that names the field", alone, err)
	}
}

func TestDecode_ReportsProtobufFieldsThatMayHoldMetrics(t *testing.T) {
	f := func(want string, path ...protowire.Number) {
		t.Helper()
		_, response, err := Decode(nest(nest([]byte("m"), 2, 1), path...), Protobuf, Options{})
		if err != nil || !strings.Contains(response.Text(), want) || want == "" && response.Text() != "" {
			t.Errorf("Decode(field %v) = %+v, %v, want the warning %q", path, response, err, want)
		}
	}
	f("field 1000 of ResourceMetrics", 1, 1000)
	f("field 9 of ScopeMetrics", 1, 2, 9)
	f("", 1, 2, 2, 5, 99) // in a gauge
}
