package failure

import (
	"errors"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestRule_Match(t *testing.T) {
	for _, c := range []struct {
		texts  []string
		metric window.Metric
		want   bool
	}{
		{nil, `m`, false},
		{nil, `m{code="200"}`, false},
		{nil, `m{code="404"}`, false},
		{nil, `m{code="5"}`, false}, // gRPC's NotFound
		{nil, `m{status="5000"}`, false},
		{nil, `m{status="5ms"}`, false},
		{nil, `m{port="500"}`, false},
		{nil, `m{code="500"}`, true},
		{nil, `m{status="5xx"}`, true},
		{nil, `m{status_code="599"}`, true},
		{nil, `m{http_status_code="503"}`, true},
		{nil, `m{http_response_status_code="502"}`, true},
		{nil, `m{error_type="timeout"}`, true},
		{nil, `m{response_code="503"}`, true},
		{nil, `m{response_code="404"}`, false},
		{nil, `m{http_status="500"}`, true},
		{nil, `m{http_status="200"}`, false},
		{nil, `m{envoy_response_code="503"}`, true},
		{nil, `m{envoy_response_code="200"}`, false},
		{nil, `m{envoy_response_code_class="5"}`, true},
		{nil, `m{envoy_response_code_class="4"}`, false},
		{nil, `m{status="error"}`, true},
		{nil, `m{status="0"}`, false},
		{nil, `m{status_code="STATUS_CODE_ERROR"}`, true},
		{nil, `m{status_code="STATUS_CODE_UNSET"}`, false},
		{nil, `m{otel_status_code="ERROR"}`, true},
		{nil, `m{otel_status_code="OK"}`, false},
		{nil, `m{grpc_code="DeadlineExceeded"}`, true},
		{nil, `m{grpc_code="Canceled"}`, false},
		{nil, `m{grpc_status="DATA_LOSS"}`, true},
		{nil, `m{grpc_status="NOT_FOUND"}`, false},
		{nil, `m{grpc_response_status="14"}`, true},
		{nil, `m{grpc_response_status="16"}`, false},
		{nil, `m{rpc_grpc_status_code="2"}`, true},
		{nil, `m{rpc_grpc_status_code="1"}`, false},
		{nil, `m{rpc_response_status_code="UNAVAILABLE"}`, true},
		{nil, `m{rpc_response_status_code="200"}`, false},
		{[]string{`status=~"4.."`}, `m{status="500"}`, false},
		{[]string{`status=~"4.."`}, `m{status="404"}`, true},
		{[]string{`{status="500"}`}, `m{route="/",status="500"}`, true},
		{[]string{`{status="500",*}`}, `m{status="500"}`, true},
		{[]string{`a="1",b="2"`}, `m{a="1"}`, false},
		{[]string{`a="1",b="2"`}, `m{a="1",b="2"}`, true},
		{[]string{`a="1"`, `b="2"`}, `m{b="2"}`, true},
		{[]string{`a!="1"`}, `m`, true},
		{[]string{`a="*"`}, `m{a="*"}`, true},
		{[]string{`job="pay"`}, `m{__res_job="pay"}`, true},
	} {
		rule, err := Parse(c.texts)
		if err != nil {
			t.Fatalf("Parse(%q): %v", c.texts, err)
		}
		if got := rule.MatchGroup(c.metric.Group(rule.Labels())); got != c.want {
			t.Errorf("Parse(%q).Match(%s) = %t, want %t", c.texts, c.metric, got, c.want)
		}
	}
}

func TestParse_RejectsBadConditions(t *testing.T) {
	for _, texts := range [][]string{
		{""}, {"{}"}, {"{*}"}, {"500"}, {"status=500"}, {`status=~"("`}, {`m{status="500"}`}, {`a="1"}`},
		slices.Repeat([]string{`a="1"`}, MaxAlternatives+1),
	} {
		_, err := Parse(texts)
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != "failed" {
			t.Errorf("Parse(%q) = %v, want an input error of the field failed", texts, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	for _, text := range append(Rule{}.Alternatives(), `{a="1", b!~"\"}"}`) {
		f.Add(text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		rule, err := Parse([]string{text})
		if err != nil {
			return
		}

		again, err := Parse(rule.Alternatives())
		if err != nil || !slices.Equal(again.Alternatives(), rule.Alternatives()) {
			t.Errorf("Parse(%q) = %q, %v, want the same rule", rule.Alternatives(), again.Alternatives(), err)
		}
	})
}

func TestRule_SplitOmitsAlternativesWithoutTheirLabels(t *testing.T) {
	rule, err := Parse([]string{`a="1"`, `a="1",b="1"`, `b!="1"`, `c="1"`})
	got, want := Join(rule.Split([]string{"a", "__res_c"})...).Alternatives(), []string{`a="1"`, `b!="1"`, `c="1"`}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("Split = %q, %v; want %q", got, err, want)
	}
}
