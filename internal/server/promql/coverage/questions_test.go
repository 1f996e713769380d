package coverage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestTerm_Expression(t *testing.T) {
	span := window.Span{From: 100, To: 160}
	questions := term{
		{labels: labels.FromStrings("http.route", "/a+", "job", "j"), span: span},
		{labels: labels.FromStrings("http.route", "/b", "job", "j"), span: span},
	}
	const want = `label_replace(count by ("http.route",job) (count_over_time(` +
		`{"http.route"=~"/a\\+|/b",job=~"j",le="+Inf",__name__="x_bucket"}[59999ms] offset 40s)), "dmt_term", "3", "", "")`

	if got := questions.expression(Name{"x", "x_bucket"}, 3, 200); got != want {
		t.Errorf("expression = %s, want %s", got, want)
	}
}

func TestAsk_FailureLeavesQuestionsUnanswered(t *testing.T) {
	const noSamples = `{"result":[{"metric":{"dmt_proof":"time"},"value":[20,"20"]}]}`
	for _, c := range []struct {
		firstResult string
		firstErr    error
		want        []answer
	}{
		{firstResult: noSamples, want: []answer{hasNoSamples, hasNoSamples}},
		{firstResult: strings.Replace(noSamples, "[{", `[{"metric":{"other":"series"}},{`, 1), want: []answer{unanswered, hasNoSamples}},
		{firstResult: noSamples, firstErr: ErrPartial, want: []answer{unanswered, hasNoSamples}},
		{firstErr: ErrTooLarge, want: []answer{unanswered, hasNoSamples}},
		{firstErr: errors.New("down"), want: []answer{unanswered, unanswered}},
	} {
		calls := 0
		p := &prober{call: func(context.Context, string, url.Values) (json.RawMessage, error) {
			calls++
			if calls == 1 {
				return json.RawMessage(c.firstResult), c.firstErr
			}
			return json.RawMessage(noSamples), nil
		}}

		// Each question fills a call.
		long := labels.FromStrings("path", strings.Repeat("p", maxExpressionBytes))
		first := &question{labels: long, span: window.Span{From: 0, To: 10}}
		second := &question{labels: long, span: window.Span{From: 10, To: 20}}
		err := p.ask(t.Context(), Name{"x", "x"}, []*question{first, second}, 20, 2)
		if !errors.Is(err, c.firstErr) {
			t.Errorf("ask = %v, want %v", err, c.firstErr)
		}

		if got := []answer{first.answer, second.answer}; !slices.Equal(got, c.want) {
			t.Errorf("ask after %s, %v: the answers are %v, want %v", c.firstResult, c.firstErr, got, c.want)
		}
	}
}

// victoriaMaxQueryBytes is the default of -search.maxQueryLen.
const victoriaMaxQueryBytes = 16 << 10

func TestAsk_ExpressionsFitIntoVictoriaMetrics(t *testing.T) {
	// Short values give terms that fit only one by one, and long ones a term that must be split.
	for _, dots := range []int{1, 18, 100} {
		var questions []*question
		for i := range 3 * maxTermQuestions {
			l := labels.FromStrings("path", fmt.Sprint(strings.Repeat(".", dots), i))
			questions = append(questions, &question{labels: l, span: window.Span{From: 0, To: 10}})
		}

		p := &prober{call: func(_ context.Context, _ string, form url.Values) (json.RawMessage, error) {
			if n := len(form.Get("query")); n > victoriaMaxQueryBytes {
				return nil, fmt.Errorf("too long query; got %d bytes", n)
			}
			return json.RawMessage(`{"result":[{"metric":{"dmt_proof":"time"},"value":[20,"20"]}]}`), nil
		}}
		err := p.ask(t.Context(), Name{"x", "x"}, questions, 20, maxSurveyCalls)

		isOpen := func(q *question) bool { return q.answer != hasNoSamples }
		if i := slices.IndexFunc(questions, isOpen); err != nil || i >= 0 {
			t.Errorf("ask about values with %d dots = %v, and question %d is open; want all answered", dots, err, i)
		}
	}
}
