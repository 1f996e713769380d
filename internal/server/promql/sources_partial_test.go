package promql

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

// These tests have an upstream whose responses omit data. Package stacktest has a real one.

const emptyMatrix = `{"resultType":"matrix","result":[]}`

// imitateVictoriaMetrics gives the upstream the limits of that server. It rejects long expressions, has no
// result for a range that begins within the last 30 s, and rejects the samples of a long range. It lists by whole days.
func (s *twoSources) imitateVictoriaMetrics() {
	s.prometheus.config = "global: {scrape_interval: 1m}"
	s.fault = func(_ context.Context, query string) error {
		if len(query) > 16<<10 {
			return fmt.Errorf("too long query; got %d bytes", len(query))
		}
		return nil
	}

	s.probe = func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
		if path == "query" && !form.Has("nocache") {
			s.t.Errorf("%s has no nocache, and would be evaluated 30 s earlier", form)
		}

		start, _ := strconv.ParseInt(form.Get("start"), 10, 64)
		end, _ := strconv.ParseInt(form.Get("end"), 10, 64)
		switch {
		case path == "query_range" && start > s.now-30:
			return json.RawMessage(emptyMatrix), nil
		case path == "query_range" && end-start > 16*day:
			s.t.Errorf("%s reads all samples of %d hours", form.Get("query"), (end-start)/hour)
		case path == "query_range" && end-start > 26*hour:
			return nil, coverage.ErrTooLarge
		case path == "series":
			form.Set("start", fmt.Sprint(start/day*day))
			form.Set("end", fmt.Sprint(end/day*day+day-1))
		}
		return s.prometheus.probe(ctx, path, form)
	}

	query := s.upstream
	s.upstream = func(ctx context.Context, expression string, at Instants) (json.RawMessage, Notes, error) {
		if at.Step > 0 && at.From > (s.now-30)*1000 {
			return json.RawMessage(emptyMatrix), Notes{}, nil
		}
		return query(ctx, expression, at)
	}
}

// replaceResponses answers the calls for a comparison whose path or query begins with prefix. It returns a
// function that restores the upstream.
func (s *twoSources) replaceResponses(prefix, data string, err error) (restore func()) {
	s.probe = func(ctx context.Context, path string, form url.Values) (json.RawMessage, error) {
		if strings.HasPrefix(path, prefix) || strings.HasPrefix(form.Get("query"), prefix) {
			return json.RawMessage(data), err
		}
		return s.prometheus.probe(ctx, path, form)
	}
	return func() { s.probe = s.prometheus.probe }
}

func TestSources_VictoriaMetricsShowsLossAndDowntime(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.imitateVictoriaMetrics()
		s.play(
			run{metric: shop, node: "lost", every: 15, from: longAgo, to: 2000, lost: window.Span{From: -880, To: -640}},
			run{metric: `x{job="mail"}`, node: "down", every: 15, from: longAgo, to: -880},
			run{metric: `x{job="mail"}`, node: "down", every: 15, from: -640, to: 2000},
		)
		s.wantSource(`instance="lost"`, -1200, "upstream")
		s.wantSource(`instance="down"`, -1200, "dmt")
	})
}

func TestSources_VictoriaMetricsIsSurveyedWithoutLongRanges(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.imitateVictoriaMetrics()
		s.play(
			run{metric: shop, node: "a", every: 120, from: -25 * day, to: present, lost: window.Span{From: -25 * day, To: -4 * day}},
			run{metric: `x{job="mail"}`, node: "b", every: 120, from: -4 * day, to: present, lost: window.Span{From: -50 * hour, To: -47 * hour}},
			run{metric: `x{job="shop",code="500"}`, node: "a", every: 60, from: -65 * hour, to: -64 * hour, lost: allTime},
			run{metric: `x{job="cron"}`, node: "c", every: 60, from: -35 * day, to: -35*day + hour, lost: allTime},
			run{metric: `x{job="shop",code="200"}`, node: "a", every: 60, from: 0, to: present},
		)
		f := func(selector string, at int64, isForwarded bool) {
			t.Helper()
			r := s.mustEval("sum(increase(x_count{"+selector+"}[10m]))", instant(at))
			notes := fmt.Sprint(r.Infos, r.Warnings)
			if strings.Contains(notes, "1 of 1 steps") != isForwarded || strings.Contains(notes, "not compared") {
				t.Errorf("{%s} at %d h has the notes %s, want it forwarded: %v", selector, at/hour, notes, isForwarded)
			}
		}

		f(`job="mail"`, -48*hour, true)
		f(`job="mail"`, -46*hour, false)
		f(`job="shop"`, -24*day, true)
		f(`job="cron"`, -35*day+hour, true)

		// The short series affects its own step, although the listings of its whole day have it.
		f(`job="shop"`, -64*hour, true)
		f(`job="shop"`, -58*hour, false)
		f(`job="shop"`, -73*hour, false)
	})
}

func TestSources_VictoriaMetricsFillsTheLastSteps(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.imitateVictoriaMetrics()
		s.scrape(shop, "a", longAgo, 1000)
		s.receive(shop, "a", longAgo, present)
		s.advance(20)
		s.wantNoted(totalRate, graph(545, 635, 30), "{} 1 1 1 100", "1 of 4 steps")
	})
}

func TestSources_ManyNamesFitIntoVictoriaMetrics(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.imitateVictoriaMetrics()

		// Each node lives between two survey times, and each job around one.
		const n = 100
		name := func(i int) string { return fmt.Sprint(strings.Repeat("n.", 50), i) }
		for i := range n {
			s.play(
				run{metric: shop, node: name(i), every: 15, from: -880, to: -800, lost: allTime},
				run{metric: fmt.Sprintf("x{job=%q}", name(i)), node: "a", every: 15, from: -1850, to: -1780},
			)
		}
		s.play(run{metric: shop, node: "a", every: 15, from: longAgo, to: 2000})

		for _, i := range []int{0, n - 1} {
			if notes := s.wantSource(fmt.Sprintf("instance=%q", name(i)), -1200, "upstream"); strings.Contains(notes, "too long") {
				t.Errorf("the notes are %q, want no failed call", notes)
			}
		}
	})
}

func TestSources_EmptyAnswerIsNoProof(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.replaceResponses("label_replace", emptyMatrix, nil)
		s.play(run{metric: shop, node: "a", every: 15, from: longAgo, to: 2000, lost: window.Span{From: -880, To: -640}})
		if notes := s.wantSource("", -1200, "upstream"); !strings.Contains(notes, "could not be checked") {
			t.Errorf("the notes are %q, want one of the unchecked gap", notes)
		}
	})
}

func TestSources_PartialSurveyIsToldAndRepeated(t *testing.T) {
	for _, c := range []struct {
		prefix, data string
		err          error
	}{
		{prefix: "time()", data: emptyMatrix},
		{prefix: "count_over_time", data: emptyMatrix},
		{prefix: "max by", data: emptyMatrix},
		{prefix: "series", data: "[]"},
		{prefix: "series", data: `[{"instance":"a","job":"shop"}]`, err: coverage.ErrPartial},
	} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.play(
				run{metric: shop, node: "a", every: 60, from: -3 * hour, to: 2000},
				run{metric: `x{job="mail"}`, node: "short", every: 15, from: -880, to: -800, lost: allTime},
			)
			isTold := func() bool {
				infos := s.mustEval(`sum(increase(x_count{job="shop"}[2h]))`, instant(600)).Infos
				return strings.Contains(fmt.Sprint(infos), "can go unnoticed")
			}

			restore := s.replaceResponses(c.prefix, c.data, c.err)
			if !isTold() {
				t.Errorf("%+v: the result has no note on the partial survey", c)
			}

			// The query needs two levels, and the second would usually last for ten minutes.
			restore()
			s.advance(60)
			isTold() // starts the next surveys
			synctest.Wait()
			if isTold() {
				t.Errorf("%+v: the note remains a minute after the upstream has recovered", c)
			}
		})
	}
}

// The upstream omits the first minutes of a job, which dmt has lost.
func TestSources_PartialResponseShowsNoAbsentJob(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.play(run{metric: shop, node: "a", every: 15, from: -900, to: 2000, lost: window.Span{From: -900, To: -660}})
		lastStepOnly := fmt.Sprintf(`{"result":[{"metric":{"job":"shop"},"values":[[%d,"0"]]}]}`, begin-615)
		s.replaceResponses("min by (job)", lastStepOnly, coverage.ErrPartial)

		infos := s.mustEval(totalRate, instant(-780)).Infos
		if !strings.Contains(fmt.Sprint(infos), "1 of 1 steps come from the upstream") {
			t.Errorf("the infos are %q, want the step from the upstream", infos)
		}
	})
}

// Storage has closed the old gaps of a target. Only a complete list shows that the upstream has nothing earlier.
func TestSources_PartialListShowsNoOwnTime(t *testing.T) {
	for listErr, want := range map[error]string{nil: "dmt, incomplete", coverage.ErrPartial: "upstream"} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			for at := int64(-20 * hour); at < 0; at += 1200 {
				s.play(run{metric: shop, node: "a", every: 60, from: at, to: at + 300, isOnlyInDMT: at < -12*hour})
			}
			s.play(
				run{metric: shop, node: "unsent", every: 60, from: 0, to: present, lost: allTime},
				run{metric: shop, node: "steady", every: 60, from: -12 * hour, to: present},
			)
			s.replaceResponses("label/__name__", "[]", listErr)
			s.wantSource("", -15*hour, want)
		})
	}
}

func TestSources_PartialListOfEdges(t *testing.T) {
	for edges, note := range map[string]string{`["1.0"]`: "1 of 1 steps", `["+Inf"]`: "are unknown", `[]`: "are unknown"} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.scrape(shop, "a", longAgo, present)
			s.receive(shop, "a", 0, present)
			s.replaceResponses("label/le", edges, coverage.ErrPartial)

			r := s.mustEval(`sum(rate(x_bucket{le="1"}[1m]))`, instant(0))
			if notes := fmt.Sprint(r.Infos, r.Warnings); !strings.Contains(notes, note) {
				t.Errorf("with the edges %s, the notes are %s, want %q", edges, notes, note)
			}
		})
	}
}
