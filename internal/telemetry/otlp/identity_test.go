package otlp

import (
	"strings"
	"testing"

	common "go.opentelemetry.io/proto/otlp/common/v1"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestDecode_RepairsValuesAndKeepsThemDistinct(t *testing.T) {
	long := strings.Repeat("column, ", 40)
	metrics, nodes := make(map[window.Metric]bool), make(map[string]bool)

	for _, value := range []string{"a b", "a\u00a0b", "a\u3000b", "a\u200cb", "a\nb", "a\x00b", "a\ufffdb", long + "1", long + "2"} {
		p := fortyTwo(1)
		p.Attributes = attrs("span=" + value)

		points, response := decode(t, request(attrs("host.name="+value), histogram("m", delta, p)), Options{})
		if len(points) != 1 {
			t.Fatalf("Decode(%q) has no point: %s", value, response.Text())
		}

		got := points[0]
		if metrics[got.Metric] || nodes[got.Node] || window.CheckNode(got.Node) != nil {
			t.Errorf("Decode(%q) = %s of node %q, want a new metric and a new, valid node", value, got.Metric, got.Node)
		}
		metrics[got.Metric] = true
		nodes[got.Node] = true
	}
}

func TestDecode_RepairsAnArrayThatIsTooLongOnceJoined(t *testing.T) {
	array := &common.ArrayValue{Values: []*common.AnyValue{text(strings.Repeat("b", 200)), text(strings.Repeat("a", 200))}}
	p := fortyTwo(1)
	p.Attributes = append(attrs("z=plain"), &common.KeyValue{Key: "list", Value: &common.AnyValue{Value: &common.AnyValue_ArrayValue{ArrayValue: array}}})

	points, response := decode(t, request(attrs("host.name=a"), histogram("m", delta, p)), Options{})
	if len(points) != 1 {
		t.Fatalf("Decode has no point: %s", response.Text())
	}
	if l := points[0].Metric.Labels(); len(l) != 2 || !strings.Contains(l[0].Value, "a,b") || l[1].Value != "plain" {
		t.Errorf("labels = %q, want the joined array and an unchanged value", l)
	}
}

func TestDecode_AcceptsPointsWithoutAResource(t *testing.T) {
	data := request(nil, histogram("m", cumulative, fortyTwo(1)))
	data.ResourceMetrics[0].Resource = nil

	points, response := decode(t, data, Options{})
	if len(points) != 1 || points[0].Node != "unknown" || response.Text() != "" {
		t.Errorf("Decode = %+v, %q, want one point of the node unknown", points, response.Text())
	}
}
