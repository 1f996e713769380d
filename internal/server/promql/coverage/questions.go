package coverage

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/window"
)

// This file asks the upstream whether given series have samples in given times. One call carries many
// questions, as the terms of an expression. A term reads only its own time, which usually has no samples.

const (
	// maxTermQuestions limits the questions that share a term. A term selects every combination of their
	// label values, so a larger value reads more unrelated series. A smaller one needs more terms.
	maxTermQuestions = 200

	// termLabel holds the index of a term in its results.
	termLabel = "dmt_term"
)

// question asks whether the upstream has a sample in a span, of any series that has the given labels.
type question struct {
	labels labels.Labels // as the upstream has them; an empty value requires that the label is absent
	span   window.Span
	datedAnswer
}

type datedAnswer struct {
	answer     answer
	answeredAt int64 // 0 if unanswered
}

type answer uint8

const (
	unanswered answer = iota
	hasSamples
	hasNoSamples
)

// term is a list of questions with the same span and label names.
type term []*question

func labelNames(l labels.Labels) (names []string) {
	l.Range(func(l labels.Label) {
		names = append(names, l.Name)
	})
	return names
}

// groupQuestions returns the terms in the order of their first questions. Each fits into an expression,
// unless a single question does not.
func groupQuestions(questions []*question) (terms []term) {
	indexByKey := make(map[string]int)
	var termBytes []int
	for _, q := range questions {
		size := 0
		q.labels.Range(func(l labels.Label) {
			size += patternBytes(l.Value)
		})

		key := fmt.Sprint(q.span.From, q.span.To, labelNames(q.labels))
		i, ok := indexByKey[key]
		if !ok || len(terms[i]) == maxTermQuestions || termBytes[i]+size > maxExpressionBytes {
			i = len(terms)
			indexByKey[key] = i
			terms = append(terms, nil)
			termBytes = append(termBytes, 0)
		}
		terms[i] = append(terms[i], q)
		termBytes[i] += size
	}
	return terms
}

// expression returns a query for the time now. Its results have the labels of the questions with samples.
func (t term) expression(name Name, index int, now int64) string {
	var matchers, groupBy []string
	for _, label := range labelNames(t[0].labels) {
		values := make([]string, len(t))
		for i, q := range t {
			values[i] = q.labels.Get(label)
		}

		matcher := MatchOneOf(label, values...).String()
		matchers = append(matchers, matcher)

		// The matcher quotes the name if PromQL requires it.
		quoted, _, _ := strings.Cut(matcher, `=~"`)
		groupBy = append(groupBy, quoted)
	}

	// Ingestion dates a scrape just before its timestamp, so a span excludes a sample at its start.
	// The ranges of Prometheus 2 would include it.
	span := t[0].span
	samples := fmt.Sprintf("%s[%dms]", name.selector(matchers...), span.Seconds()*1000-1)
	if span.To < now {
		samples += fmt.Sprintf(" offset %ds", now-span.To)
	}

	counts := fmt.Sprintf("count by (%s) (count_over_time(%s))", strings.Join(groupBy, ","), samples)
	return labelTerm(counts, index)
}

// labelTerm adds termLabel to the results of an expression.
func labelTerm(expression string, index int) string {
	return fmt.Sprintf(`label_replace(%s, %q, "%d", "", "")`, expression, termLabel, index)
}

// ask sets the answers of questions whose spans are not empty and end by now. It begins with the first,
// and leaves unchanged those that a failure affects or that do not fit into maxCalls. It returns the first
// failure.
func (p *prober) ask(ctx context.Context, name Name, questions []*question, now int64, maxCalls int) (firstErr error) {
	terms := groupQuestions(questions)
	for calls := 0; calls < maxCalls && len(terms) > 0; calls++ {
		var expressions []string
		size := 0
		for i, t := range terms {
			next := t.expression(name, i, now)
			size += len(next)
			if i > 0 && size > maxExpressionBytes {
				break
			}
			expressions = append(expressions, next)
		}

		list, err := p.sampleAt(ctx, strings.Join(expressions, " or "), now)
		firstErr = cmp.Or(firstErr, err)
		if ignorePartial(err) == nil {
			setAnswers(terms[:len(expressions)], list, now, err == nil)
		} else if !errors.Is(err, ErrTooLarge) {
			break
		}
		terms = terms[len(expressions):]
	}
	return firstErr
}

// setAnswers reads the result of a call. It sets no answer if the result is not that of the terms.
// Only a complete result shows that there are no samples.
func setAnswers(terms []term, list []sampledSeries, now int64, isComplete bool) {
	type key struct {
		term   int
		labels string
	}

	isFound := make(map[key]bool)
	for _, sampled := range list {
		i, err := strconv.Atoi(sampled.Metric[termLabel])
		if err != nil {
			return
		}
		delete(sampled.Metric, termLabel)
		isFound[key{i, labels.FromMap(sampled.Metric).String()}] = true
	}

	for i, t := range terms {
		for _, q := range t {
			if isFound[key{i, q.labels.WithoutEmpty().String()}] {
				q.datedAnswer = datedAnswer{hasSamples, now}
			} else if isComplete {
				q.datedAnswer = datedAnswer{hasNoSamples, now}
			}
		}
	}
}

// maxSurveyCalls limits the calls for the questions of one survey. The next survey continues with the rest.
// A larger value makes a survey slower, and a smaller one forwards steps for longer after a start.
const maxSurveyCalls = 16

// recheckSeconds is the age from which the answer "no samples" is asked again, because the upstream may have
// received them late. A larger value hides such a loss for longer, and a smaller one needs more calls.
const recheckSeconds = 300

// doubt stands for differences between the sources that the sampled scrapes neither prove nor refute.
type doubt struct {
	question
	resolvers []func(answer) // each records a difference, if the answer confirms it
}

// questionKey identifies a question across surveys.
type questionKey struct {
	labelsHash uint64
	span       window.Span
}

// addDoubt has resolveDoubts call resolve with the answer to a question.
func (s *surveyor) addDoubt(l labels.Labels, span window.Span, resolve func(answer)) {
	span.To = min(span.To, s.until+settleSeconds)
	key := questionKey{l.Hash(), span}
	if s.doubts[key] == nil {
		s.doubts[key] = &doubt{question: question{labels: l, span: span}}
	}

	d := s.doubts[key]
	d.resolvers = append(d.resolvers, resolve)
}

// resolveDoubts asks the questions that the previous survey has not answered, the most recent times first.
// Spare calls repeat those whose answer was "no samples", the oldest answers first.
func (s *surveyor) resolveDoubts(previous map[questionKey]datedAnswer) {
	now := s.until + settleSeconds
	var open []*question
	for key, d := range s.doubts {
		d.datedAnswer = previous[key]
		isOutdated := d.answer == hasNoSamples && now-d.answeredAt >= recheckSeconds
		if (d.answer == unanswered || isOutdated) && !d.span.Empty() {
			open = append(open, &d.question)
		}
	}
	slices.SortFunc(open, func(a, b *question) int {
		return cmp.Or(
			cmp.Compare(a.answeredAt, b.answeredAt),
			cmp.Compare(b.span.To, a.span.To),
			labels.Compare(a.labels, b.labels),
		)
	})

	c := s.cache
	s.questionErr = c.upstream.ask(c.ctx, s.Name, open, now, maxSurveyCalls)

	for key, d := range s.doubts {
		s.answers[key] = d.datedAnswer
		for _, resolve := range d.resolvers {
			resolve(d.answer)
		}
	}
}
