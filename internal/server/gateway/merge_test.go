package gateway

import (
	"errors"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Validation cannot count the steps of all time or of a calendar, so the gateway counts those that it receives.
func TestMergeSeries_LimitsThePoints(t *testing.T) {
	const weekSeconds = 7 * 86400

	merge := func(q window.Query, points int64) (results int, err error) {
		options := evaluate.Options{Query: q, Precision: sketch.DefaultPrecision, CountsOnly: true}
		r := &mergeRun{ctx: t.Context(), options: options, hasFinished: true}
		r.evaluator = evaluate.New(r, options)
		defer r.evaluator.Close()

		// Two clusters alternate, so neither exceeds the limit alone.
		cluster := func(week int64) func() (*partial, error) {
			return func() (*partial, error) {
				if week >= points {
					return nil, nil
				}
				span := window.Span{From: week * weekSeconds, To: (week + 1) * weekSeconds}
				week += 2
				return &partial{Partial: evaluate.Partial{Span: span, Count: 1, Nodes: 1}}, nil
			}
		}
		order := evaluate.ComparePartials(q)
		compare := func(a, b *partial) int { return order(a.Partial, b.Partial) }
		if r.partials, err = newMerger(compare, cluster(0), cluster(1)); err != nil {
			t.Fatal(err)
		}

		err = r.mergeSeries(r.partials.peek())
		return len(r.evaluator.Results), err
	}

	for name, q := range map[string]window.Query{
		"calendar steps": {Metric: "lat", CalendarStep: window.Weekly},
		"equal steps":    {Metric: "lat", Step: weekSeconds * time.Second},
	} {
		if got, err := merge(q, window.MaxPoints); got != window.MaxPoints || err != nil {
			t.Errorf("%d %s give %d results, %v; want all", window.MaxPoints, name, got, err)
		}

		_, err := merge(q, window.MaxPoints+1)
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != "step" || in.Reason != window.ReasonTooMany {
			t.Errorf("%d %s give %v, want too many in step", window.MaxPoints+1, name, err)
		}
	}
}

func TestPartialOf_IgnoresAPartThatWasNotRequested(t *testing.T) {
	st := &stream{participant: &participant{cluster: new(cluster)}}
	if p := new(mergeRun).partialOf(st, &dmtv1.Row{WeekPart: 1}); p.WeekPart != 0 {
		t.Errorf("the partial has the part %v, want none", p.WeekPart)
	}
}
