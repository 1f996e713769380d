package senders

import (
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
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

func newView() *View { return New(nil, nil, rejection.NewTable(slog.New(slog.DiscardHandler))) }

func nodeLoss(code string) outcome.Reason {
	return outcome.Reason{Kind: outcome.Dropped, Effect: outcome.Loss, Code: code}
}

// record adds one point to the table, a millisecond after the previous one.
func record(v *View, reason outcome.Reason, name, node string) {
	time.Sleep(time.Millisecond)

	var tally outcome.Tally
	tally.Add(reason, outcome.Point{Metric: window.Metric(name), Node: node, Values: 1})
	v.table.Record(&tally)
}

// Two nodes reject the same 1,000 names, one for each reason. A refresh must carry both rows of the latest 256 names,
// and all older rows of other kinds. A listing and the member's own warnings must cover every name.
func TestView_RefreshCarriesOnlyTheLatestRejectedNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const names, latest = 1000, 256
		v := newView()

		record(v, nodeLoss("memory"), "user_0", "n1")
		record(v, nodeLoss(api.ReasonTooManySeries), "", "") // the rest of a full report
		record(v, outcome.Rejection(api.ReasonBadMetric, "rejected by the member"), "other", "n1")
		want := map[string]int{"user_0": 1, "": 1, "other": 1}

		for i := range names {
			name := fmt.Sprint("user_", i)
			record(v, nodeLoss(api.ReasonTooManySeries), name, "n1")
			record(v, nodeLoss(api.ReasonBadMetric), name, "n2")
			if i > names-latest {
				want[name] = 2
			}
		}

		// A new loss makes an old name the latest.
		record(v, nodeLoss(api.ReasonTooManySeries), "user_1", "n3")
		want["user_1"] = 2

		got := make(map[string]int)
		for _, r := range v.Local(&dmtv1.PeerSendersRequest{NotableOnly: true}).GetOutcomes() {
			got[r.GetName()]++
		}
		if len(got) != len(want) {
			t.Errorf("a refresh has %d names, want %d", len(got), len(want))
		}
		for name, rows := range want {
			if got[name] != rows {
				t.Errorf("a refresh has %d rows of %q, want %d", got[name], name, rows)
			}
		}

		if got, want := len(v.Local(&dmtv1.PeerSendersRequest{}).GetOutcomes()), 2*names+4; got != want {
			t.Errorf("a listing has %d rows, want %d", got, want)
		}
		if got := v.Warnings(t.Context(), "user_2"); len(got) != 2 {
			t.Errorf("Warnings(user_2) = %q, want one for each reason", got)
		}
	})
}
