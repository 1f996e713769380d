package coverage

import (
	"cmp"
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// A target whose scrape is overdue is either behind or gone. Prometheus marks a removed target as stale
// only after two intervals, and not at all if it restarts meanwhile. This file asks the upstream which it is.

const (
	// deliverySeconds is how long a scrape may take to reach dmt before its sender counts as behind.
	// A larger value delays alerts, and a smaller one sends more steps to the upstream.
	deliverySeconds = 10

	// lagAnswerSeconds is how long queries share the answer about an overdue target. The question leaves
	// out the rest of deliverySeconds, so sharing delays nothing. A larger value takes more scrapes in
	// transit for lag, and a smaller one needs more calls.
	lagAnswerSeconds = deliverySeconds / 2

	// maxLagCalls limits the calls of one query, and is enough for over 1,000 overdue targets. Further
	// ones count as behind. A larger value lets a query wait for more calls.
	maxLagCalls = 4
)

// target is a node that has recently reported to dmt.
type target struct {
	intervalSeconds int64         // 0 unless the upstream scrapes it
	identity        labels.Labels // selects its series in the upstream
}

// silence is the state of an overdue target.
type silence struct {
	node  string
	since int64
}

// lagAnswers holds the recent answers about the overdue targets of a name.
type lagAnswers struct {
	lock    chan struct{} // guards the fields below; held during a call, so that other queries share its result
	askedAt int64         // the time of the oldest answer
	answers map[silence]answer
	err     error // the first failure since askedAt
}

func newLagAnswers() *lagAnswers {
	return &lagAnswers{
		lock:    make(chan struct{}, 1),
		answers: make(map[silence]answer),
	}
}

// checkTargets covers the time since the newest survey. It ignores the conditions on other
// labels than the target's: a new series, such as of the first errors, is in no survey yet.
func (c *Cache) checkTargets(ctx context.Context, req Request, s *survey, r *Report) (hasNewNodes bool, _ error) {
	since := s.until - maxIntervalSeconds
	isRecent := req.Filter.Span.To >= since
	if !isRecent && !req.Fresh {
		return false, nil
	}

	f := req.Filter
	f.Labels = OnTarget(f.Labels)
	f.Span = window.Span{}
	untilByNode, err := c.store.LiveUntil(ctx, f, since)
	if err != nil {
		return false, err
	}

	var overdue []silence
	var isAnyOnTime bool
	for node, until := range untilByNode {
		t, isKnown := s.targets[node]
		if !isKnown {
			hasNewNodes = true
		}

		due := until + t.intervalSeconds + deliverySeconds
		if t.intervalSeconds > 0 && due <= req.Now.Unix() && until < req.Filter.Span.To {
			overdue = append(overdue, silence{node, until})
		} else if until != window.MaxTime {
			isAnyOnTime = true
		}
	}

	// Overdue targets may have successors that have not reached dmt.
	isSilent := len(untilByNode) == 0 || len(overdue) > 0 && !isAnyOnTime
	r.HasNoTargets = isRecent && isSilent && len(s.upstream) > 0

	behind, questionErr := c.keepBehind(ctx, req, s, overdue)
	r.QuestionErr = cmp.Or(r.QuestionErr, questionErr)
	for _, b := range behind {
		r.Behind = spanset.Add(r.Behind, window.Span{From: b.since, To: window.MaxTime})
	}
	return hasNewNodes, nil
}

// keepBehind removes the overdue targets of which the upstream has no newer sample either. It keeps
// those without an answer, and the error gives the reason.
func (c *Cache) keepBehind(ctx context.Context, req Request, s *survey, overdue []silence) ([]silence, error) {
	if len(overdue) == 0 {
		return nil, nil
	}

	ctx, cancelShare := withShareOfDeadline(ctx)
	defer cancelShare()
	ctx, cancel := context.WithTimeout(ctx, shortWait)
	defer cancel()

	lag := s.lag
	select {
	case lag.lock <- struct{}{}:
		defer func() { <-lag.lock }()
	case <-ctx.Done():
		return overdue, ctx.Err()
	}

	now := req.Now.Unix()
	if age := now - lag.askedAt; max(age, -age) >= lagAnswerSeconds {
		lag.askedAt = now
		lag.err = nil
		clear(lag.answers)
	}

	slices.SortFunc(overdue, func(a, b silence) int {
		return cmp.Or(cmp.Compare(a.since, b.since), cmp.Compare(a.node, b.node))
	})
	var asked []silence
	var questions []*question
	for _, o := range overdue {
		if _, ok := lag.answers[o]; !ok {
			span := window.Span{From: o.since, To: now - deliverySeconds + lagAnswerSeconds}
			asked = append(asked, o)
			questions = append(questions, &question{labels: s.targets[o.node].identity, span: span})
		}
	}

	// A failure is remembered too, so that a query does not wait again in its second comparison.
	err := c.upstream.ask(ctx, req.Name, questions, now, maxLagCalls)
	lag.err = cmp.Or(lag.err, err)
	for i, o := range asked {
		lag.answers[o] = questions[i].answer
	}

	behind := slices.DeleteFunc(overdue, func(o silence) bool {
		return lag.answers[o] == hasNoSamples
	})
	return behind, lag.err
}
