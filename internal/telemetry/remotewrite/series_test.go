package remotewrite

import (
	"fmt"
	"strings"
	"testing"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
)

func TestDecode_IdentityDependsOnTheSeriesAlone(t *testing.T) {
	identify := func(all ...[]string) (identities []string) {
		t.Helper()
		var series [][]byte
		for _, labels := range all {
			series = append(series, writetest.Histogram(writetest.Labels(labels...), noon, new(dto.Histogram)))
		}
		request := writetest.Request(series...)
		r, err := DecodeV1(request, Options{})
		if err != nil || len(r.Points) != len(all) {
			t.Fatalf("DecodeV1 = %+v, %v, want %d points", r, err, len(all))
		}
		clear(request) // overwrite the request, to check that no point refers to its memory
		for _, p := range r.Points {
			identities = append(identities, fmt.Sprintf("%s %s %x %x %x %x", p.Metric, p.Node, p.Stream.Key, p.Stream.Sender.ID, p.Stream.Group, p.Replica))
		}
		return identities
	}
	all := [][]string{
		{"__name__", "m", "instance", "a", "job", "j", "route", "/"},
		{"route", "/x", "job", "j", "instance", "a", "__name__", "m"},
		{"__name__", "n", "instance", "a", "job", "j"},
		{"__name__", "n", "instance", "a", "job", "j", "__replica__", "2"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", "p"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", "q"},
		{"__name__", "n", "instance", "a", "job", "j", "pod", ""},
		{"__name__", "n", "instance", "a", "job", "j", "rpc.method", "p"},
		{"__name__", "n", "instance", "b"},
	}
	together := identify(all...)
	for i, labels := range all {
		if alone := identify(labels)[0]; together[i] != alone {
			t.Errorf("%q after other series = %s, want %s", labels, together[i], alone)
		}
	}
	// Stored checkpoints depend on these hashes, so they must not change.
	if want := `m{job="j",route="/"} a 1f1fd49ddccbee9b481d831a23aa20d4 479fa0097634fb9d 62c66a7a e3b0c44298fc1c14`; together[0] != want {
		t.Errorf("identity = %s, want %s", together[0], want)
	}
}

func TestDecode_RepairsValuesAndKeepsThemDistinct(t *testing.T) {
	long := strings.Repeat("column, ", 40)
	seen := make(map[string]bool)

	for _, value := range []string{"a b", "a\u00a0b", "a\nb", "a\xffb", "a\xfeb", long + "1", long + "2"} {
		labels := []string{"instance", value, "span", value}
		native := writetest.Histogram(writetest.Labels(append([]string{"__name__", "lat"}, labels...)...), noon, nativeHistogramOf(t, 1.1, 1))

		r := decodeBoth(t, Options{}, append(writetest.Classic("lat", noon, classicHistogramOf(t, 1), labels...), native)...)
		if len(r.Points) != 1 || len(r.Classic.Samples) != 5 {
			t.Fatalf("Decode(%q) lacks a form of the histogram: %s", value, r.Report.Text())
		}

		p, classic := r.Points[0], r.Classic.Samples[0].Series
		if seen[string(p.Metric)] || seen[p.Node] || classic.Metric != p.Metric || classic.Node != p.Node {
			t.Errorf("Decode(%q) = %s of node %q and %+v, want one new series", value, p.Metric, p.Node, classic)
		}
		seen[string(p.Metric)] = true
		seen[p.Node] = true
	}
}

func TestDecode_AStreamOwnsItsSeriesIfNoLabelIsLost(t *testing.T) {
	rules, err := intake.ParseMergeRules([]string{"merged:worker"})
	if err != nil {
		t.Fatal(err)
	}
	f := func(nodeLabel, name, replica string, want bool) {
		t.Helper()
		labels := writetest.Labels("__name__", name, "instance", "a", "pod", "p", "__replica__", replica)
		r, err := DecodeV1(writetest.Request(writetest.Histogram(labels, noon, new(dto.Histogram))), Options{NodeLabel: nodeLabel, MergeRules: rules})
		if err != nil || len(r.Points) != 1 || r.Points[0].Stream.OwnsSeries != want {
			t.Errorf("node label %q, name %s, replica %q: DecodeV1 = %+v, %v, want OwnsSeries = %v", nodeLabel, name, replica, r, err, want)
		}
	}
	f("", "m", "", true)
	f("pod", "m", "", false)
	f("", "merged", "", false)
	f("", "m", "1", false)
}
