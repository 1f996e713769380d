package promql

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
)

func fixedUpstream(data string) Upstream {
	return func(context.Context, string, Instants) (json.RawMessage, Notes, error) {
		return json.RawMessage(data), Notes{Infos: []string{"theirs"}}, nil
	}
}

func TestEval_NotesTheSource(t *testing.T) {
	s := newCountingStore(t)
	s.upstream = fixedUpstream(`{"resultType":"vector","result":[{"metric":{},"value":[1790035260,"7"]}]}`)
	f := func(expression, want, note string) {
		t.Helper()
		s.wantNoted(expression, instant(60), want, note)
	}
	f("sum(increase(x_count[1m]))", "{} 60", "")
	f("sum(increase(x_count[1m])) + other", "{} 67", "theirs")
	f("sum(increase(x_count[1m])) + sum(x_count)", "{} 67", "x_count comes from the upstream Prometheus, without any values that only dmt has: without a window")
	f(`sum(increase({__name__=~"x_co.*"}[1m]))`, "{} 7", "values that only dmt has")
	f("sum by (node) (increase(x_count{node='n0'}[1m]))", `{node="n0"} 30`, "node means the instance")
	f("holt_winters(other[1h], 0.1, 0.1)", "{} 7", "dmt cannot parse")
}

func TestEval_RejectsUpstreamResultsThatWouldBeMisread(t *testing.T) {
	s := newCountingStore(t)
	for data, want := range map[string]string{
		`{"resultType":"matrix","result":[{"metric":{},"values":[[1790035255,"1"]]}]}`:               "not at the requested times",
		`{"resultType":"matrix","result":[{"metric":{},"histograms":[[1790035260,{"count":"1"}]]}]}`: "native histograms",
		`{"resultType":"matrix","result":[{"metric":{},"values":[[1790035260]]}]}`:                   "not a valid sample",
		`null`: "unexpected result type",
	} {
		s.upstream = fixedUpstream(data)
		if _, err := s.eval("sum(rate(x_count[1m])) + other", graph(30, 60, 30)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", data, err, want)
		}
	}
}

func FuzzDecodeSeries(f *testing.F) {
	f.Add(`{"resultType":"matrix","result":[{"metric":{"a":"b"},"values":[[1,"1"],[ 2.0 , "NaN" ]]}]}`)
	f.Add(`{"resultType":"scalar","result":[3,"+Inf"]}`)
	f.Add(`{"resultType":"matrix","result":[{"metric":{},"histograms":[[1,{"count":"1"}]]}]}`)
	f.Fuzz(func(t *testing.T, data string) {
		at := Instants{From: 1000, To: 5000, Step: 1000}
		series, _ := decodeSeries(json.RawMessage(data), at)
		heatMaps, _ := decodeHeatMaps(json.RawMessage(data), at)
		for _, m := range heatMaps {
			for _, h := range m.Histograms {
				if h.T < at.From || h.T > at.To || !json.Valid(h.Raw) {
					t.Errorf("%s has the histogram %s at %d", data, h.Raw, h.T)
				}
			}
		}
		for _, s := range series {
			for i, p := range s.Floats {
				if p.T < at.From || p.T > at.To || p.T%at.Step != 0 || i > 0 && p.T <= s.Floats[i-1].T {
					t.Errorf("%s has a point at %d", data, p.T)
				}
			}
		}
	})
}
