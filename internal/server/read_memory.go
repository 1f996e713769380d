package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// wantsJSON reports whether the response to a request will be encoded as JSON.
func wantsJSON(req connect.AnyRequest) bool {
	return strings.Contains(req.Header().Get("Content-Type"), "json") || strings.HasPrefix(req.Peer().Query.Get("encoding"), "json")
}

// declareResponse declares the memory for a message that is about to be built, and for its encoding. A whole
// response takes the place of its source, and so has that one's use.
func declareResponse(ctx context.Context, use querymem.Use, size api.ResponseSize, isJSON bool) error {
	return querymem.From(ctx).Need(use, 1, size.Bytes(isJSON))
}

// declareResults is declareResponse for the results of a query.
func declareResults(ctx context.Context, use querymem.Use, results []window.Result, isJSON bool) error {
	var size api.ResponseSize
	size.AddResults(results)
	return declareResponse(ctx, use, size, isJSON)
}

// adviseOnSteps names a step and a window that fit, if err says that the results of q do not.
func adviseOnSteps(err error, q window.Query, a window.Answer) error {
	tooLarge, ok := errors.AsType[*querymem.TooLargeError](err)
	if !ok || q.Step <= 0 {
		return err
	}

	series := 0
	for i, r := range a.Results {
		if i == 0 || r.Node != a.Results[i-1].Node || !slices.Equal(r.Labels, a.Results[i-1].Labels) {
			series++
		}
	}

	// Assume that each series has a result in every step. A window may begin and end within a step, and the
	// member may have a little less memory next time.
	steps := int64(0.9*tooLarge.Fraction*float64(len(a.Results)))/int64(series) - 2
	if steps < 1 {
		tooLarge.Advice = "ask for fewer groups, nodes or quantiles"
		return err
	}

	// The span of the results begins with the first sliding window, before the first step.
	seconds := a.Span.Seconds()
	if !a.Asked.IsAll() {
		seconds = a.Span.Intersect(a.Asked).Seconds()
	}
	step := int64(q.Step / time.Second)
	longerStep := (seconds/steps/step + 1) * step
	tooLarge.Advice = fmt.Sprintf("ask for a step of at least %s, a window of at most %s, or fewer than the %d series",
		formatSeconds(longerStep), formatSeconds(steps*step), series)
	return err
}

func formatSeconds(seconds int64) string {
	return window.FormatDuration(time.Duration(seconds) * time.Second)
}
