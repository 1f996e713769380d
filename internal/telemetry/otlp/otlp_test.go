package otlp

import (
	"bytes"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	common "go.opentelemetry.io/proto/otlp/common/v1"
	metrics "go.opentelemetry.io/proto/otlp/metrics/v1"
	resource "go.opentelemetry.io/proto/otlp/resource/v1"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

const (
	delta      = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_DELTA
	cumulative = metrics.AggregationTemporality_AGGREGATION_TEMPORALITY_CUMULATIVE
)

var noon = time.Date(2026, 12, 20, 12, 0, 0, 0, time.UTC)

func nanos(seconds int) uint64 {
	return uint64(noon.Add(time.Duration(seconds) * time.Second).UnixNano())
}

// attrs builds attributes from "name=value" strings.
func attrs(pairs ...string) []*common.KeyValue {
	var list []*common.KeyValue
	for _, p := range pairs {
		name, value, _ := strings.Cut(p, "=")
		list = append(list, &common.KeyValue{Key: name, Value: text(value)})
	}
	return list
}

func text(s string) *common.AnyValue {
	return &common.AnyValue{Value: &common.AnyValue_StringValue{StringValue: s}}
}

// request returns an export with one resource and one scope.
func request(of []*common.KeyValue, m ...*metrics.Metric) *metrics.MetricsData {
	return &metrics.MetricsData{ResourceMetrics: []*metrics.ResourceMetrics{{
		Resource:     &resource.Resource{Attributes: of},
		ScopeMetrics: []*metrics.ScopeMetrics{{Scope: &common.InstrumentationScope{Name: "lib"}, Metrics: m}},
	}}}
}

func histogram(name string, t metrics.AggregationTemporality, p ...*metrics.ExponentialHistogramDataPoint) *metrics.Metric {
	return &metrics.Metric{Name: name, Data: &metrics.Metric_ExponentialHistogram{
		ExponentialHistogram: &metrics.ExponentialHistogram{AggregationTemporality: t, DataPoints: p},
	}}
}

// fortyTwo returns the data point that an SDK sends for n occurrences of the value 42.
func fortyTwo(n uint64) *metrics.ExponentialHistogramDataPoint {
	return &metrics.ExponentialHistogramDataPoint{
		StartTimeUnixNano: nanos(-60), TimeUnixNano: nanos(0), Count: n, Scale: 20, Min: proto.Float64(42), Max: proto.Float64(42),
		Positive:   &metrics.ExponentialHistogramDataPoint_Buckets{Offset: 5654254, BucketCounts: []uint64{n}},
		Attributes: attrs("http.route=/cart", "method=GET"),
	}
}

// decode decodes a request as both protobuf and JSON, and checks that the results agree.
func decode(t *testing.T, data *metrics.MetricsData, o Options) ([]Point, *Response) {
	t.Helper()
	b, err := proto.Marshal(data)
	if err != nil {
		t.Fatal(err)
	}
	points, response, err := Decode(b, Protobuf, o)
	if err != nil {
		t.Fatal(err)
	}
	if b, err = protojson.Marshal(data); err != nil {
		t.Fatal(err)
	}
	again, same, err := Decode(b, JSON, o)
	if err != nil {
		t.Fatal(err)
	}
	if len(again) != len(points) || same.Text() != response.Text() {
		t.Fatalf("JSON gives %d points and the response %q, protobuf %d and %q", len(again), same.Text(), len(points), response.Text())
	}
	for i := range points {
		if !reflect.DeepEqual(again[i], points[i]) {
			t.Errorf("point %d is %+v in JSON, %+v in protobuf", i, again[i], points[i])
		}
	}
	return points, response
}

// emptyStore is a cluster that knows no streams or senders.
type emptyStore struct{}

func (emptyStore) Read(keys []stream.Key) ([][]byte, error)            { return make([][]byte, len(keys)), nil }
func (emptyStore) StreamGroup(uint64, uint32, int) ([]stream.Ref, int) { return nil, 0 }
func (emptyStore) StreamFamily(uint64, int) ([]stream.Ref, int)        { return nil, 0 }
func (emptyStore) ForgottenMs() int64                                  { return 0 }

// applyPoint applies a point to the checkpoint of its stream, and returns the next checkpoint.
func applyPoint(t *testing.T, checkpoint []byte, p Point, now time.Time) (stream.Result, []byte) {
	t.Helper()
	session := stream.NewSession(emptyStore{}, now, nil)
	st, err := session.Open(p.Stream, checkpoint, p.Point)
	if err != nil {
		t.Fatal(err)
	}
	r, err := st.Next(p.Point)
	if err != nil {
		t.Fatal(err)
	}
	st.Accept(r)

	change, err := st.Change()
	if err != nil {
		t.Fatal(err)
	}
	if len(change.Writes) == 0 {
		return r, checkpoint
	}
	return r, change.Writes[0].After
}

func TestDecode_AcceptsExponentialHistograms(t *testing.T) {
	points, response := decode(t, request(attrs("host.name=web-1"), histogram("http.duration", cumulative, fortyTwo(3))), Options{})
	if len(points) != 1 || response.Text() != "" || len(response.Encode(Protobuf)) != 0 || string(response.Encode(JSON)) != "{}" {
		t.Fatalf("%d points, and the response %q", len(points), response.Text())
	}
	p := points[0]
	if p.Metric != `http_duration{http_route="/cart",method="GET"}` || p.Node != "web-1" || !p.Cumulative || p.At != noon.UnixNano() {
		t.Errorf("read as %+v", p)
	}
	r, _ := applyPoint(t, nil, p, noon)
	if r.Invalid != nil || r.Verdict != stream.Counted {
		t.Fatalf("%s, %v", r.Verdict, r.Invalid)
	}
	adds := r.NewValues
	if e := adds.Quantile(0.5); adds.Count() != 3 || e.Lower != sketch.Int(42) || e.Upper != sketch.Int(42) {
		t.Errorf("%d values with the median %+v, want 3 and 42", adds.Count(), e)
	}
}

func TestDecode_AcceptsGaugesAndSumsIfEnabled(t *testing.T) {
	number := func(v float64) []*metrics.NumberDataPoint {
		return []*metrics.NumberDataPoint{{StartTimeUnixNano: nanos(-60), TimeUnixNano: nanos(0), Value: &metrics.NumberDataPoint_AsDouble{AsDouble: v}}}
	}
	sum := func(t metrics.AggregationTemporality, monotonic bool) *metrics.Metric {
		return &metrics.Metric{Name: "sum", Data: &metrics.Metric_Sum{Sum: &metrics.Sum{AggregationTemporality: t, IsMonotonic: monotonic, DataPoints: number(1)}}}
	}
	data := request(attrs("host.name=a"),
		&metrics.Metric{Name: "gauge", Data: &metrics.Metric_Gauge{Gauge: &metrics.Gauge{DataPoints: number(7.5)}}},
		sum(delta, true), sum(cumulative, false), sum(cumulative, true),
		&metrics.Metric{Name: "nan", Data: &metrics.Metric_Gauge{Gauge: &metrics.Gauge{DataPoints: number(math.NaN())}}})
	points, response := decode(t, data, Options{})
	if len(points) != 0 || response.Ignored != 5 || response.Text() != "" {
		t.Errorf("without Options.Values: %d points, %d ignored, %q", len(points), response.Ignored, response.Text())
	}
	points, response = decode(t, data, Options{Values: true})
	if len(points) != 3 || rejectedFor(response, "running_total") != 1 || rejectedFor(response, "not_finite") != 1 {
		t.Fatalf("%d points, %q", len(points), response.Text())
	}
	for i, start := range []int64{0, int64(nanos(-60)), 0} {
		if points[i].Start != start || points[i].Value == nil || points[i].Cumulative {
			t.Errorf("point %d: %+v", i, points[i])
		}
	}
}

// The test data was captured from the Go SDK 1.48.0, at five exports and at shutdown. Before each
// export, the program recorded 0, -3 and 100 other values, over a growing range.
func TestDecode_ReadsGoSDKExports(t *testing.T) {
	files, err := filepath.Glob("testdata/go-sdk/cumulative-*.bin")
	if err != nil || len(files) != 6 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	sum, checkpoint := sketch.New(sketch.MaxPrecision), []byte(nil)
	for i, file := range files {
		body, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		points, response, err := Decode(body, Protobuf, Options{})
		if err != nil || len(points) != 2 || points[1].Explicit == nil || response.RejectedCount() != 0 || response.Ignored != 1 {
			t.Fatalf("%s: %d points, %+v, %v", file, len(points), response, err)
		}
		p := points[0]
		r, next := applyPoint(t, checkpoint, p, time.Unix(0, p.At))
		if r.Invalid != nil || (r.Verdict == stream.Counted) != (i < 5) {
			t.Fatalf("%s: %s, %v", file, r.Verdict, r.Invalid)
		}
		if r.NewValues != nil {
			sum.Merge(r.NewValues)
		}
		checkpoint = next
	}
	if sum.Count() != 510 || sum.Zeros() != 5 || sum.Min() != sketch.Int(-3) || sum.Max().Float64() != math.Exp(7.92) || sum.Cap() != 3 {
		t.Errorf("%d values from %v to %v at scale %d", sum.Count(), sum.Min(), sum.Max(), sum.Cap())
	}
}

func TestDecode_JSONFollowsTheSpecification(t *testing.T) {
	body := `{"resourceMetrics":[{"resource":{"attributes":[{"key":"host.name","value":{"stringValue":"a"}}],"new":1},
	"scopeMetrics":[{"metrics":[{"name":"m","exponentialHistogram":{"aggregationTemporality":1,"dataPoints":[{
	"startTimeUnixNano":"1000","timeUnixNano":2000,"count":"3","scale":0,"zeroCount":1,"flags":0,
	"positive":{"offset":-1,"bucketCounts":["1",1]},"later":{"x":[]},
	"exemplars":[{"timeUnixNano":"1","asInt":"5","traceId":"5b8efff798038103d269b633813fc60c","spanId":"eee19b7ec3c1b174"}]}]}}]}]}]}`
	points, response, err := Decode([]byte(body), JSON, Options{})
	if err != nil || len(points) != 1 || response.Text() != "" {
		t.Fatalf("%d points, %v, %v", len(points), response, err)
	}
	want := stream.Point{Start: 1000, At: 2000, Histogram: sketch.Exponential{
		Zeros: 1, Positive: []sketch.ExponentialBin{{Index: -1, Count: 1}, {Index: 0, Count: 1}},
	}}
	if !reflect.DeepEqual(points[0].Point, want) {
		t.Errorf("%+v, want %+v", points[0].Point, want)
	}
	for _, bad := range []string{"", "[]", `{"resourceMetrics":1}`, `{"resourceMetrics":[`} {
		if _, _, err := Decode([]byte(bad), JSON, Options{}); err == nil {
			t.Errorf("%q is read", bad)
		}
	}
	if _, _, err := Decode([]byte{0xff}, Protobuf, Options{}); err == nil {
		t.Error("0xff is read as protobuf")
	}
}

// SDKs count a power of two in the bin below it, because bins include their upper bound.
func TestDecode_PowersOfTwoAreUpperBounds(t *testing.T) {
	for scale := range int32(21) {
		p := fortyTwo(1)
		// the bin in which an SDK counts the value 8
		p.Min, p.Max, p.Scale, p.Positive.Offset = nil, nil, scale, 3<<scale-1
		points, _ := decode(t, request(attrs("host.name=a"), histogram("m", delta, p)), Options{})
		s, err := points[0].Histogram.Sketch(sketch.MaxPrecision)
		if err != nil {
			t.Fatal(err)
		}
		if s.Max() != sketch.Int(8) || s.Min().Cmp(sketch.Int(8)) >= 0 {
			t.Errorf("scale %d: 8 is from %v to %v", scale, s.Min(), s.Max())
		}
	}
}

func TestDecode_NamesTheNode(t *testing.T) {
	f := func(setting, node, warning string, of ...string) {
		t.Helper()
		points, response := decode(t, request(attrs(of...), histogram("m", delta, fortyTwo(1))), Options{NodeAttribute: setting})
		got := ""
		if len(points) == 1 {
			got = points[0].Node
		}
		if got != node || !strings.Contains(response.Text(), warning) || (warning == "") != (response.Text() == "") || response.RejectedCount() != uint64(1-len(points)) {
			t.Errorf("%v is node %q, and the response is %q; want %q, %q", of, got, response.Text(), node, warning)
		}
	}
	f("", "h", "", "service.name=s", "service.instance.id=i", "k8s.pod.name=p", "host.name=h")
	f("", "p", "", "service.instance.id=i", "k8s.pod.name=p")
	f("", "s", "", "service.name=s", "telemetry.sdk.language=go")
	f("", "i", "", "service.name=s", "service.instance.id=i")
	f("rack", "7", "", "rack=7", "host.name=h")
	f("rack", "h", "", "host.name=h")
	f("", "s", "OTEL_RESOURCE_ATTRIBUTES=service.instance.id", "service.name=s")
	f("", "unknown", "", "other=s")
	f("", "", "stands for all nodes", "host.name=*")
}

func TestDecode_StreamIdentity(t *testing.T) {
	of := attrs("host.name=a", "service.instance.id=1")
	keys := make(map[[16]byte]string)
	f := func(name string, change func(*metrics.MetricsData), own bool) {
		t.Helper()
		data := request(of, histogram("m.x", delta, fortyTwo(1)))
		data = proto.CloneOf(data)
		change(data)
		points, response := decode(t, data, Options{})
		if len(points) != 1 {
			t.Fatalf("%s: %s", name, response.Text())
		}
		other, found := keys[points[0].Stream.Key]
		if found == own {
			t.Errorf("%s has a stream of its own: %v, want %v (%s)", name, !found, own, other)
		}
		keys[points[0].Stream.Key] = name
	}
	metric := func(d *metrics.MetricsData) *metrics.Metric { return d.ResourceMetrics[0].ScopeMetrics[0].Metrics[0] }
	point := func(d *metrics.MetricsData) *metrics.ExponentialHistogramDataPoint {
		return metric(d).GetExponentialHistogram().DataPoints[0]
	}
	f("the first", func(*metrics.MetricsData) {}, true)
	f("another time", func(d *metrics.MetricsData) {
		point(d).TimeUnixNano++
		point(d).Scale = 8
		point(d).Positive.Offset = 1
	}, false)
	f("another order", func(d *metrics.MetricsData) { a := point(d).Attributes; a[0], a[1] = a[1], a[0] }, false)
	f("a description", func(d *metrics.MetricsData) { metric(d).Description = "d" }, false)
	f("an attribute added by a Collector", func(d *metrics.MetricsData) {
		r := d.ResourceMetrics[0].Resource
		r.Attributes = append(r.Attributes, attrs("k8s.pod.name=p")...)
	}, false)
	f("a name of the same metric", func(d *metrics.MetricsData) { metric(d).Name = "m_x" }, true)
	f("a unit", func(d *metrics.MetricsData) { metric(d).Unit = "s" }, true)
	f("cumulative", func(d *metrics.MetricsData) { metric(d).GetExponentialHistogram().AggregationTemporality = cumulative }, true)
	f("another value", func(d *metrics.MetricsData) { point(d).Attributes[0].Value = text("/") }, true)
	f("a number", func(d *metrics.MetricsData) {
		point(d).Attributes[0].Value = &common.AnyValue{Value: &common.AnyValue_IntValue{IntValue: 1}}
	}, true)
	f("its text", func(d *metrics.MetricsData) { point(d).Attributes[0].Value = text("1") }, true)
	f("another scope", func(d *metrics.MetricsData) { d.ResourceMetrics[0].ScopeMetrics[0].Scope.Name = "b" }, true)
	f("another process", func(d *metrics.MetricsData) { d.ResourceMetrics[0].Resource.Attributes[1].Value = text("2") }, true)
	f("another node", func(d *metrics.MetricsData) { d.ResourceMetrics[0].Resource.Attributes[0].Value = text("b") }, true)
}

func TestDecode_RejectsPointsWithAReason(t *testing.T) {
	f := func(reason string, change func(*metrics.ExponentialHistogramDataPoint)) {
		t.Helper()
		bad := fortyTwo(2)
		change(bad)
		points, response := decode(t, request(attrs("host.name=a"), histogram("m", delta, bad, fortyTwo(1))), Options{})
		if len(points) != 1 || rejectedFor(response, reason) != 1 || response.RejectedCount() != 1 {
			t.Errorf("%d points taken, want 1 and the reason %s: %s", len(points), reason, response.Text())
		}
	}
	type point = metrics.ExponentialHistogramDataPoint
	f("bad_count", func(p *point) { p.Count += 5 })
	f("bad_count", func(p *point) { p.Positive.BucketCounts[0] += 5 })
	f("bad_count", func(p *point) { p.ZeroCount = 7 })
	f("bad_count", func(p *point) { p.Positive.BucketCounts = []uint64{math.MaxUint64, 3} })
	f("bad_bucket", func(p *point) { p.Positive.Offset, p.Positive.BucketCounts = math.MaxInt32, []uint64{0, 2} })
	f("bad_time", func(p *point) { p.TimeUnixNano = math.MaxUint64 })
	f("zero_threshold", func(p *point) { p.ZeroCount, p.Count, p.ZeroThreshold = 1, 3, math.NaN() })
	f("bad_label", func(p *point) { p.Attributes = attrs("=x") })
	f("bad_label", func(p *point) { p.Attributes = attrs(strings.Repeat("a", window.MaxMetricBytes) + "=x") })
	f("too_many_labels", func(p *point) {
		for i := range window.MaxLabels + 1 {
			p.Attributes = append(p.Attributes, attrs(strings.Repeat("a", i+1))...)
		}
	})
	f("nested_attribute", func(p *point) {
		p.Attributes = []*common.KeyValue{{Key: "a", Value: &common.AnyValue{Value: &common.AnyValue_BytesValue{}}}}
	})
	points, response := decode(t, request(attrs("host.name=a"), histogram("", delta, fortyTwo(1)), histogram("m", 0, fortyTwo(1))), Options{})
	if len(points) != 0 || rejectedFor(response, "bad_name") != 1 || rejectedFor(response, "no_temporality") != 1 {
		t.Errorf("%d points, %s", len(points), response.Text())
	}
	// A point without a value ends its stream, and is not reported as an error.
	ended := fortyTwo(1)
	ended.Flags = 1
	if points, response = decode(t, request(attrs("host.name=a"), histogram("m", delta, ended)), Options{}); len(points) != 1 || !points[0].End || response.Text() != "" {
		t.Errorf("%d points, %s", len(points), response.Text())
	}
}

func TestDecode_MemoryIsProportionalToBodySize(t *testing.T) {
	f := func(name string, format Format, body []byte, most float64) {
		t.Helper()
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		if _, _, err := Decode(body, format, Options{}); err != nil {
			t.Fatal(err)
		}
		runtime.ReadMemStats(&after)
		if times := float64(after.TotalAlloc-before.TotalAlloc) / float64(len(body)); times > most {
			t.Errorf("%s: %.0f times the body, want at most %.0f", name, times, most)
		}
	}
	sdk, err := os.ReadFile("testdata/go-sdk/cumulative-5.bin")
	if err != nil {
		t.Fatal(err)
	}
	f("a request of an SDK", Protobuf, bytes.Repeat(sdk, 100), 30)
	f("empty resources", Protobuf, bytes.Repeat([]byte{0x0a, 0}, 1<<14), 150)
	f("empty metrics", Protobuf, bytes.Repeat([]byte{0x0a, 4, 0x12, 2, 0x12, 0}, 1<<14), 150)
	f("empty resources in JSON", JSON, fmt.Appendf(nil, `{"resourceMetrics":[%s{}]}`, strings.Repeat("{},", 1<<14)), 150)
}

func rejectedFor(a *Response, reason string) uint64 {
	for _, r := range a.Rejections() {
		if r.Reason == reason {
			return r.Count
		}
	}
	return 0
}
