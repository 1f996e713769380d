package coverage

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// oneTarget is a store whose only node has sent its scrapes up to the end of testSpan.
type oneTarget struct{ oneSeries }

func (s oneTarget) LiveUntil(context.Context, storage.Filter, int64) (map[string]int64, error) {
	return map[string]int64{s.node: testSpan.To}, nil
}

// A scrape is always in transit for a moment. Without the allowance, the newest steps of a healthy target would go
// to the upstream once in every interval.
func TestCheckTargets_AllowsTenSecondsForDelivery(t *testing.T) {
	behind := spanset.Add(nil, window.Span{From: testSpan.To, To: window.MaxTime})

	for _, c := range []struct {
		intervalSeconds, silentSeconds int64
		want                           spanset.Set
	}{
		{15, 15, nil},
		{15, 24, nil},
		{15, 25, behind},
		{60, 69, nil},
		{60, 70, behind},
		{0, 100, nil}, // the upstream does not scrape the node
	} {
		hasNewerSample := fixedAPI(`{"result":[{"metric":{"dmt_term":"0"}}]}`, "", "")
		cache := NewCache(oneTarget{oneSeries{"a"}}, hasNewerSample, remotewrite.Options{})
		s := &survey{
			until:   testSpan.To - settleSeconds,
			targets: map[string]target{"a": {intervalSeconds: c.intervalSeconds}},
			lag:     newLagAnswers(),
		}
		now := testSpan.To + c.silentSeconds
		req := Request{Filter: storage.Filter{Span: window.Span{From: testSpan.From, To: now}}, Now: time.Unix(now, 0)}

		var r Report
		_, err := cache.checkTargets(t.Context(), req, s, &r)
		if err != nil || !slices.Equal(r.Behind, c.want) {
			t.Errorf("checkTargets with an interval of %d s, after %d s: behind in %v, %v; want %v",
				c.intervalSeconds, c.silentSeconds, r.Behind, err, c.want)
		}
	}
}

func TestHasAllOf_NeedsCompleteResponses(t *testing.T) {
	for partialErr, want := range map[error]bool{nil: true, ErrPartial: false} {
		r := &Report{PartialErr: partialErr, isMirrored: map[string]bool{"a": true}}
		if got := r.HasAllOf("a", testSpan); got != want {
			t.Errorf("HasAllOf with the error %v = %v, want %v", partialErr, got, want)
		}
	}
}
