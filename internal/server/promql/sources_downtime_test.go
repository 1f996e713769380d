package promql

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/server/promql/coverage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// These tests tell series that end and return from losses. They check only the source of the steps.

const (
	hour, day = 3600, 86400

	// lastStep is the time of the newest step of the surveys that start at the present.
	lastStep = present - 30
)

var allTime = window.Span{From: -1000 * day, To: day}

// run is the life of a series. Each scrape is in both sources, unless it is lost.
type run struct {
	metric, node    string
	every, from, to int64
	lost            window.Span // scrapes that only Prometheus has
	isOnlyInDMT     bool
	hasNoMarker     bool
}

// play adds runs. Those of one series must be in the order of time.
func (s *twoSources) play(runs ...run) {
	for _, r := range runs {
		var points []prom.FPoint
		for at := r.from; at < r.to+r.every; at += r.every {
			isMarker := at >= r.to
			if isMarker && (r.hasNoMarker || at > present) {
				break
			}

			p := prom.FPoint{T: (begin + at) * 1000, F: float64(at - r.from)}
			switch {
			case at >= r.lost.From && at < r.lost.To:
			case isMarker:
				end := storage.SeriesReport{Metric: r.metric, Node: r.node, At: s.tiers.Base().Floor(begin + at - 1), Ended: true}
				s.commit()
				s.pending.Reports = append(s.pending.Reports, end)
			default:
				s.add(r.metric, r.node, begin+at-1, 0.25)
			}
			if isMarker {
				p.F = math.Float64frombits(value.StaleNaN)
			}
			points = append(points, p)
		}
		if !r.isOnlyInDMT {
			s.appendToPrometheus(r, points)
		}
	}
}

func (s *twoSources) appendToPrometheus(r run, points []prom.FPoint) {
	b := labels.NewBuilder(labels.FromStrings(NameLabel, "x_count", InstanceLabel, r.node))
	for _, l := range window.Metric(r.metric).Labels() {
		b.Set(l.Name, l.Value)
	}
	l := b.Labels()

	p := s.prometheus
	i := slices.IndexFunc(p.series, func(s prom.Series) bool { return labels.Equal(s.Metric, l) })
	if i < 0 {
		i = len(p.series)
		p.series = append(p.series, prom.Series{Metric: l})
	}
	p.series[i].Floats = append(p.series[i].Floats, points...)
}

// wantSource checks that the count since from comes from dmt or the upstream, and that the other source
// has nothing more. It returns the notes.
func (s *twoSources) wantSource(selector string, from int64, want string) string {
	s.t.Helper()
	now := s.now - begin
	expression := fmt.Sprintf("sum(increase(x_count{%s}[%ds]))", selector, now-from)
	r := s.mustEval(expression, instant(now))
	notes := strings.Join(slices.Concat(r.Warnings, r.Infos), "\n")

	got := "dmt"
	if strings.Contains(notes, "steps come from the upstream") {
		got = "upstream"
	} else if strings.Contains(notes, "incomplete") || strings.Contains(notes, "only dmt's data") {
		got = "dmt, incomplete"
	}
	if got != want {
		s.t.Errorf("%s comes from %s, want %s; the notes are %q", expression, got, want, notes)
	}
	return notes
}

// countQuestions counts the calls that ask for samples in gaps. They fail with err, if it is set.
func (s *twoSources) countQuestions(err error) func() int {
	var mu sync.Mutex
	var n int
	s.fault = func(_ context.Context, query string) error {
		if !strings.HasPrefix(query, "label_replace") {
			return nil
		}

		mu.Lock()
		defer mu.Unlock()
		n++
		return err
	}
	return func() int {
		mu.Lock()
		defer mu.Unlock()
		return n
	}
}

// A series lives around two neighbouring steps of a survey. In between it is down, except for one run.
func TestSources_DowntimeIsNotMissing(t *testing.T) {
	const errorSeries = `x{code="500",job="shop"}`
	for _, step := range []int64{hour, 12 * hour, 10 * day} {
		for _, every := range []int64{15, 60} {
			for _, isLost := range []bool{false, true} {
				t.Run(fmt.Sprintf("step=%d,every=%d,lost=%v", step, every, isLost), func(t *testing.T) {
					withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
						first := lastStep - 4*step
						for _, at := range []int64{first, first + step/2, first + step} {
							r := run{metric: errorSeries, node: "a", every: every, from: at - 125, to: at + 60}
							s.play(run{metric: shop, node: "a", every: every, from: r.from, to: r.to})
							if isLost && at == first+step/2 {
								r.lost = allTime
							}
							s.play(r)
						}

						want := map[bool]string{false: "dmt", true: "upstream"}[isLost]
						s.wantSource("", first-2*step, want)
						s.wantSource(`code="500"`, first-2*step, want)
					})
				})
			}
		}
	}
}

// The gap lies between two steps of the finest survey, which are at -915 and -615.
func TestSources_ShortGap(t *testing.T) {
	gap := window.Span{From: -890, To: -650}
	for _, every := range []int64{15, 60} {
		for name, c := range map[string]struct {
			isDown, hasNoMarker, isAlone bool
			lost                         window.Span
			failure                      error
			want                         string
		}{
			"down":                  {isDown: true, want: "dmt"},
			"down without a marker": {isDown: true, hasNoMarker: true, want: "dmt"},
			"the whole job is down": {isDown: true, isAlone: true, want: "dmt"},
			"lost":                  {lost: gap, want: "upstream"},
			"the whole job is lost": {lost: gap, isAlone: true, want: "upstream"},
			"down, one scrape lost": {isDown: true, lost: window.Span{From: gap.To, To: gap.To + 1}, want: "upstream"},
			"the question fails":    {isDown: true, failure: errors.New("414"), want: "upstream"},
		} {
			t.Run(fmt.Sprint(name, ",", every), func(t *testing.T) {
				withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
					s.countQuestions(c.failure)
					before := run{metric: shop, node: "a", every: every, from: -1490, to: present, lost: c.lost}
					if c.isDown {
						after := before
						after.from = gap.To
						before.to = gap.From
						before.hasNoMarker = c.hasNoMarker
						s.play(before, after)
					} else {
						s.play(before)
					}
					if !c.isAlone {
						s.play(run{metric: shop, node: "b", every: every, from: -1490, to: present})
					}
					s.wantSource("", -1800, c.want)
				})
			})
		}
	}
}

// No step samples the only pod that loses scrapes, but its job has a gap.
func TestSources_LossOfAnUnsampledPod(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		const at = lastStep - 4*hour
		s.play(
			run{metric: shop, node: "a", every: 60, from: at - 600, to: at + 600},
			run{metric: shop, node: "b", every: 60, from: at + 600, to: at + 3000, lost: window.Span{From: at + 900, To: at + 1800}},
			run{metric: shop, node: "c", every: 60, from: at + 3000, to: at + 4200},
		)
		s.wantSource("", at, "upstream")
	})
}

func TestSources_DowntimeWithOtherLabels(t *testing.T) {
	for _, isLost := range []bool{false, true} {
		for _, byTarget := range []bool{false, true} {
			withTwoSources(t, remotewrite.Options{NodeLabel: "pod"}, func(s *twoSources) {
				s.fault = func(_ context.Context, query string) error {
					if byTarget && strings.HasPrefix(query, "time()") {
						return coverage.ErrTooLarge
					}
					return nil
				}

				// The pod has another instance in the gap.
				const scraped = `x{job="shop",path="/a+b",pod="p"}`
				for _, span := range [][2]int64{{-1500, -900}, {-650, present}} {
					s.scrape(scraped, "host:1", span[0], span[1])
					s.receive(`x{job="shop",path="/a+b"}`, "p", span[0], span[1])
				}
				s.prometheus.series[0].Floats = append(s.prometheus.series[0].Floats, s.prometheus.series[4].Floats...)
				s.prometheus.series = s.prometheus.series[:1]
				s.scrapeAndReceive(`x{job="shop",path="/a+b"}`, "other", -1500, present)

				if isLost {
					s.play(run{metric: scraped, node: "host:2", every: 10, from: -800, to: -780, lost: allTime})
				}
				s.wantSource("", -1200, map[bool]string{false: "dmt", true: "upstream"}[isLost])
			})
		}
	}
}

// Every gap has its own times and series, so that each needs a term.
func TestSources_ManyGapsTakeSeveralSurveys(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		questions := s.countQuestions(nil)
		for i := range int64(40) {
			metric := fmt.Sprintf(`x{host="%s",job="shop",path="%[1]s%d"}`, strings.Repeat("p", 250), i)
			for at := int64(lastStep - 15*300); at < lastStep; at += 300 {
				s.play(run{metric: metric, node: "a", every: 60, from: at - 10*(i%8), to: at + 1 + 10*(i/8), hasNoMarker: true})
			}
		}

		const past = "sum(increase(x_count[70m] offset 6m))"
		if notes := s.mustEval(past, instant(600)).Infos; !strings.Contains(fmt.Sprint(notes), "dmt lacks data") {
			t.Errorf("the first notes are %q, want that dmt lacks data", notes)
		}
		if n := questions(); n != 16 {
			t.Errorf("the first survey asks in %d calls, want 16", n)
		}
		for range 3 {
			s.advance(5)
			s.mustEval(past, instant(600))
		}
		s.wantSource("", -4200, "dmt")
	})
}

func TestSources_EndedPodIsNotLag(t *testing.T) {
	for _, every := range []int64{15, 60} {
		for _, pods := range []int{1, 300} {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				s.play(run{metric: shop, node: "a", every: every, from: 300, to: 800})
				for i := range pods {
					s.play(run{metric: shop, node: fmt.Sprint("pod-", i), every: every, from: 300 + int64(i)%every, to: 560, hasNoMarker: true})
				}
				s.advance(25)
				s.wantSource("", 400, "dmt")

				questions := s.countQuestions(nil)
				s.advance(4)
				s.wantSource(`job="shop"`, 400, "dmt")
				if n := questions(); n != 0 {
					t.Errorf("a query after 4 s asks %d times, want 0", n)
				}

				// A scrape counts once it is 5 s old, and the answer before may be 5 s old.
				s.play(run{metric: shop, node: "pod-0", every: every, from: 641, to: 642, lost: allTime})
				s.advance(1)
				s.wantSource("", 400, "dmt")
				if n := questions(); n != 1 {
					t.Errorf("a query of %d overdue pods after 5 s asks %d times, want 1", pods, n)
				}

				s.advance(5)
				if notes := s.wantSource("", 400, "upstream"); !strings.Contains(notes, "is behind") {
					t.Errorf("the notes are %q, want that remote write is behind", notes)
				}
			})
		}
	}
}

func TestSources_LagBeginsWithARollout(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.play(run{metric: shop, node: "old", every: 15, from: 0, to: present, hasNoMarker: true})
		s.wantSource("", 300, "dmt")

		s.play(run{metric: shop, node: "new", every: 15, from: 620, to: 700, lost: allTime})
		s.advance(45)
		s.wantSource("", 300, "upstream")
	})
}

// One pod returns and another begins, and their first scrapes have not arrived yet.
func TestSources_ScrapeInTransitIsNotMissing(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.play(
			run{metric: shop, node: "a", every: 15, from: 0, to: 400, hasNoMarker: true},
			run{metric: shop, node: "a", every: 15, from: present - 2, to: present, lost: allTime},
			run{metric: shop, node: "new", every: 15, from: present - 3, to: present, lost: allTime},
		)
		s.wantSource("", 300, "dmt")
	})
}

func TestSources_OverdueTargetIsBehindWithoutAnAnswer(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		s.play(run{metric: shop, node: "a", every: 15, from: 0, to: present, hasNoMarker: true})
		s.wantSource("", 300, "dmt")

		s.fault = func(ctx context.Context, query string) error {
			if strings.HasPrefix(query, "label_replace") && !strings.Contains(query, "job") {
				<-ctx.Done()
				return ctx.Err()
			}
			return errors.New("down")
		}
		s.advance(30)
		began := time.Now()
		s.wantSource("", 300, "dmt, incomplete")
		if took := time.Since(began); took != 3*time.Second {
			t.Errorf("the query waited for %v, want 3s", took)
		}
	})
}

// Prometheus has three days, and dmt the last 30 hours.
func TestSources_IntermittentTargetHidesNoHistory(t *testing.T) {
	history := window.Span{From: window.MinTime, To: -30 * hour}
	for name, c := range map[string]struct {
		offset, period, seconds int64
		isAlone                 bool
	}{
		"never sampled":             {offset: 1200, period: hour, seconds: 300},
		"never sampled, whole job":  {offset: 1200, period: hour, seconds: 300, isAlone: true},
		"at times sampled":          {period: 4500, seconds: 900},
		"at times sampled, the job": {period: 4500, seconds: 900, isAlone: true},
	} {
		t.Run(name, func(t *testing.T) {
			withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
				for at := -3*day + c.offset; at < 0; at += c.period {
					s.play(run{metric: shop, node: "a", every: 60, from: at, to: at + c.seconds, lost: history})
				}
				if !c.isAlone {
					s.play(run{metric: shop, node: "steady", every: 120, from: -3 * day, to: present, lost: history})
				}
				s.wantSource("", -2*day, "upstream")
				s.wantSource(`instance="a"`, -2*day, "upstream")
				s.wantSource("", -day, "dmt")
			})
		})
	}
}

func TestSources_CrashLoopHidesNoHistory(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		history := window.Span{From: window.MinTime, To: -hour}
		s.play(run{metric: shop, node: "steady", every: 60, from: longAgo, to: present, lost: history})
		for at := int64(lastStep - hour + 30); at < lastStep; at += 150 { // down at every step
			s.play(run{metric: shop, node: "a", every: 15, from: at, to: at + 60})
		}
		s.wantSource("", longAgo, "upstream")
	})
}

func TestSources_PairedSeriesKeepsItsOwnData(t *testing.T) {
	unsent := run{metric: shop, node: "unsent", every: 60, from: 0, to: present, lost: allTime}

	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) { // an intermittent target beyond the upstream's retention
		for at := int64(-20 * hour); at < 0; at += 1200 {
			s.play(run{metric: shop, node: "a", every: 60, from: at, to: at + 300, isOnlyInDMT: at < -12*hour})
		}
		s.play(unsent, run{metric: shop, node: "steady", every: 60, from: -12 * hour, to: present})
		s.wantSource("", -9*hour, "upstream")
		s.wantSource("", -15*hour, "dmt, incomplete")
	})
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) { // a target that has moved to another Prometheus
		s.play(
			run{metric: shop, node: "a", every: 60, from: -3000, to: -1800},
			run{metric: shop, node: "a", every: 60, from: -1790, to: present, isOnlyInDMT: true},
			unsent,
		)
		s.wantSource("", -600, "dmt, incomplete")
	})
}

// Prometheus gains samples in a gap of both sources, as when a store of Thanos returns.
func TestSources_NoSamplesIsNotFinal(t *testing.T) {
	for _, hasWarning := range []bool{false, true} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.play(
				run{metric: shop, node: "a", every: 15, from: -1490, to: -890},
				run{metric: shop, node: "a", every: 15, from: -650, to: 2000},
			)
			if hasWarning {
				s.warning = fmt.Errorf("%w: store unavailable", coverage.ErrPartial)
				if notes := s.wantSource("", -1200, "upstream"); !strings.Contains(notes, "store unavailable") {
					t.Errorf("the notes are %q, want the upstream's warning", notes)
				}
				s.warning = nil
				s.advance(5)
			}
			s.wantSource("", -1200, "dmt")

			points := &s.prometheus.series[0].Floats
			i := slices.IndexFunc(*points, func(p prom.FPoint) bool { return p.T == (begin-650)*1000 })
			*points = slices.Insert(*points, i, prom.FPoint{T: (begin - 800) * 1000, F: 1})
			s.advance(300)
			s.wantSource("", -1200, "dmt") // starts the next survey
			synctest.Wait()
			s.wantSource("", -1200, "upstream")
		})
	}
}

func TestSources_RemovedTargetIsNoMissingNode(t *testing.T) {
	for name, c := range map[string]struct {
		ended       run
		failure     error
		wantWarning bool
	}{
		"removed":            {ended: run{to: 390}},
		"a client of dmt":    {ended: run{to: 390, isOnlyInDMT: true}, wantWarning: true},
		"the question fails": {ended: run{to: 390}, failure: errors.New("414"), wantWarning: true},
		"behind":             {ended: run{to: present, lost: window.Span{From: 390, To: day}}, wantWarning: true},
	} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.countQuestions(c.failure)
			s.play(
				run{metric: shop, node: "a", every: 15, to: present},
				run{
					metric: shop, node: "b", every: 15, to: c.ended.to,
					lost: c.ended.lost, isOnlyInDMT: c.ended.isOnlyInDMT, hasNoMarker: true,
				},
			)

			// The bound keeps the step in dmt.
			warnings := s.mustEval(`sum(rate(x_count{dmt_bound="lower"}[2m]))`, instant(600)).Warnings
			if got := strings.Contains(fmt.Sprint(warnings), "1 of 2 nodes are missing"); got != c.wantWarning {
				t.Errorf("%s: the warnings are %q, want one of a missing node: %v", name, warnings, c.wantWarning)
			}
		})
	}
}

// One series has the labels of another and one more, and continues while the other is down.
func TestSources_QuestionLeavesOutSiblings(t *testing.T) {
	const at = lastStep - 4*hour
	for _, isLost := range []bool{false, true} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			s.play(
				run{metric: `x{err="e",job="shop"}`, node: "a", every: 60, from: at - 600, to: at + 4200},
				run{metric: shop, node: "a", every: 60, from: at - 600, to: at + 600},
			)
			if isLost {
				s.play(run{metric: shop, node: "a", every: 60, from: at + 1200, to: at + 1500, lost: allTime})
			}
			s.play(run{metric: shop, node: "a", every: 60, from: at + 3000, to: at + 4200})
			s.wantSource("", at, map[bool]string{false: "dmt", true: "upstream"}[isLost])
		})
	}
}

// No step samples the runs of a job's only target, and dmt lacks one of them.
func TestSources_LossOfAnUnsampledRun(t *testing.T) {
	for _, lostRun := range []int64{-1, 1, 3} {
		withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
			for i := range int64(4) {
				at := lastStep - (12-3*i)*hour + 1200
				r := run{metric: shop, node: "a", every: 60, from: at, to: at + 600}
				if i == lostRun {
					r.lost = allTime
				}
				s.play(r)
			}
			s.wantSource("", -13*hour, map[bool]string{false: "dmt", true: "upstream"}[lostRun >= 0])
		})
	}
}
