package promql

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"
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
	f("sum(increase(x_count[2m]))", "{} 60", "dmt has x_count only since 2026-09-22T00:00:00Z")
	f("sum(increase(x_count[1m])) + other", "{} 67", "theirs")
	f("sum(increase(x_count[1m])) + sum(x_count)", "{} 67", "x_count comes from the upstream Prometheus, without any values that only dmt has: without a window")
	f("sum(increase(x_count[1m] offset 1h))", "{} 7", "dmt has no such series")
	f("sum(increase(x_count{dmt_bound='upper'}[1m] offset 1h))", "", "")
	f(`sum(increase({__name__=~"x_co.*"}[1m]))`, "", "values that only dmt has")
	f("sum by (node) (increase(x_count{node='n0'}[1m]))", `{node="n0"} 30`, "node means the instance")
	s.add("x", "late", begin+50, 1)
	f("sum(increase(x_count{instance='late'}[1m]))", "{} 1", "only since 2026-09-22T00:00:50Z")
	f("holt_winters(other[1h], 0.1, 0.1)", "", "dmt cannot parse")
}

func TestEval_StoredMetricsWorkWhileUpstreamIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCountingStore(t)
		down := errors.New("connection refused")
		s.upstream = func(context.Context, string, Instants) (json.RawMessage, Notes, error) { return nil, Notes{}, down }
		const errorRatio = `(sum(rate(x_count{code="500"}[1m])) or sum(rate(x_count{code="503"}[1m])) or vector(0)) / sum(rate(x_count[1m]))`
		s.wantNoted("1+1", instant(60), "{} 2", "")
		s.wantNoted(errorRatio, instant(60), "{} 0", "connection refused")
		for _, expression := range []string{"up", "sum(rate(x_count[1m])) / up"} {
			if _, err := s.eval(expression, instant(60)); !errors.Is(err, down) {
				t.Errorf("%s = %v, want the upstream's error", expression, err)
			}
		}
		if _, err := s.eval("sum(", instant(60)); err == nil || !strings.Contains(err.Error(), "parse error") {
			t.Errorf("a syntax error = %v", err)
		}

		s.upstream = func(ctx context.Context, _ string, _ Instants) (json.RawMessage, Notes, error) {
			<-ctx.Done()
			return nil, Notes{}, ctx.Err()
		}
		began := time.Now()
		if s.wantNoted(errorRatio, instant(60), "{} 0", "has not answered"); time.Since(began) != maxOptionalWait {
			t.Errorf("waited for %v, want %v", time.Since(began), maxOptionalWait)
		}
	})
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
	f.Fuzz(func(t *testing.T, data string) {
		at := Instants{From: 1000, To: 5000, Step: 1000}
		series, _ := decodeSeries(json.RawMessage(data), at)
		for _, s := range series {
			for i, p := range s.Floats {
				if p.T < at.From || p.T > at.To || p.T%at.Step != 0 || i > 0 && p.T <= s.Floats[i-1].T {
					t.Errorf("%s has a point at %d", data, p.T)
				}
			}
		}
	})
}
