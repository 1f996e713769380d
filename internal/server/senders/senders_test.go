package senders

import (
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

func TestDescribeConsequence_WarnsOfBothErrorsAfterAConflict(t *testing.T) {
	f := func(reason string, effect outcome.Effect, want string) {
		t.Helper()
		if got := describeConsequence(&dmtv1.SenderOutcome{Reason: reason, Effect: effect.String()}); got != want {
			t.Errorf("describeConsequence(%s, %v) = %q, want %q", reason, effect, got, want)
		}
	}

	f(stream.ReasonConflict.Code, outcome.Loss, "lacks values, and its count may also be too high")
	f(intake.ReasonSharedStream, outcome.Loss, "lacks values, and its count may also be too high")
	f(stream.ReasonFall.Code, outcome.Loss, "lacks values")
	f(intake.ReasonContradictory.Code, intake.ReasonContradictory.Effect, "may be miscounted")
}
