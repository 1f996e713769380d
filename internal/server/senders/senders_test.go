package senders

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestDescribeConsequence_WarnsOfBothErrorsAfterAConflict(t *testing.T) {
	f := func(reason string, effect outcome.Effect, want string) {
		t.Helper()
		if got := describeConsequence(&dmtv1.SenderOutcome{Name: "m", Reason: reason, Effect: effect.String()}); got != want {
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

// copyOf returns a view that knows only a refresh from v, and the size of that refresh.
func copyOf(v *View) (other *View, sizeBytes int) {
	res := v.Local(&dmtv1.PeerSendersRequest{NotableOnly: true})
	other = newView()
	other.copies.Store(&map[string]rowsByName{"v": indexByName(res.GetOutcomes())})
	return other, proto.Size(res)
}

// Generated names overflow one kind of rows. A refresh must stay small, and queries on both members must warn of every such
// name, of an older loss, and of next to no other name.
func TestView_FullTableAndRefreshSilenceNoWarning(t *testing.T) {
	f := func(flood outcome.Reason) {
		synctest.Test(t, func(t *testing.T) {
			const names = 4500
			v := newView()
			record(v, nodeLoss("age"), "older", "n1")
			for i := range names {
				record(v, flood, fmt.Sprint("user_", i), "n1")
			}

			other, size := copyOf(v)
			if size > 50<<10 {
				t.Errorf("%s: a refresh has %d bytes", flood.Code, size)
			}
			if got := other.Warnings(t.Context(), "older"); len(got) != 1 || !strings.Contains(got[0], "older lacks values") {
				t.Errorf("%s: Warnings(older) = %q, want its own loss", flood.Code, got)
			}

			for where, view := range map[string]*View{"here": v, "elsewhere": other} {
				needless := 0
				for i := 0; i < names; i += 19 {
					name := fmt.Sprint("user_", i)
					isProblem := flood.Effect != outcome.Expected
					if warns := len(view.Warnings(t.Context(), name)) > 0; warns != isProblem || view.ExplainUnknown(t.Context(), name) == "" {
						t.Fatalf("%s: %s warns %s: %v, or has no explanation", flood.Code, name, where, warns)
					}
					needless += len(view.Warnings(t.Context(), fmt.Sprint("healthy_", i)))
				}
				if needless > 2 {
					t.Errorf("%s: %d healthy names warn %s", flood.Code, needless, where)
				}
			}

			time.Sleep(rejection.Recent)
			record(v, flood, "user_0", "n1")
			other, _ = copyOf(v)
			for _, name := range []string{"user_1", fmt.Sprint("user_", names-1)} {
				if got := other.Warnings(t.Context(), name); len(got) > 0 {
					t.Errorf("%s: Warnings(%s) = %q long after its loss", flood.Code, name, got)
				}
			}
		})
	}
	f(nodeLoss(api.ReasonTooManySeries))
	f(nodeLoss("memory"))
	f(outcome.Rejection("max_metrics", "the cluster has reached --max-metrics"))
	f(intake.ReasonIgnoredName)
}

func TestDigest_AddsUpRejectedRequestsWithManyPatterns(t *testing.T) {
	var rows []*dmtv1.SenderOutcome
	for i := range 1024 {
		rows = append(rows, &dmtv1.SenderOutcome{
			Outcome: "rejected", Reason: api.ReasonTooLarge, Effect: "loss", Requests: 1, Last: timestamppb.Now(),
			AffectedNames: []string{fmt.Sprintf("team_%0200d_*", i)},
		})
	}

	got := digest(rows)
	if size := proto.Size(&dmtv1.PeerSendersResponse{Outcomes: got}); size > 50<<10 {
		t.Errorf("the digest has %d bytes", size)
	}
	for _, i := range []int{0, 500, 1023} {
		if len(indexByName(got).find(fmt.Sprintf("team_%0200d_ms", i))) == 0 {
			t.Errorf("no row of the digest affects the names of team %d", i)
		}
	}
}

func TestPace_SlowsOnlyTheResponseThatAsksForIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, isRefresh := range []bool{false, true} {
			handler := WithPacing(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if isRefresh {
					Pace(r.Context())
				}
				w.Write(make([]byte, 30_000))
			}))

			began, w := time.Now(), httptest.NewRecorder()
			handler.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/", nil))
			if took := time.Since(began); w.Body.Len() != 30_000 || took > time.Second != isRefresh || took > responseTimeout {
				t.Errorf("refresh %v: %d bytes took %v", isRefresh, w.Body.Len(), took)
			}
		}
	})
}

// The example of a full table is another metric. A token with limits does not see it.
func TestView_FullTableShowsNoOtherMetric(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newView()
		badBucket := outcome.Rejection("bad_bucket", "invalid bounds")
		for i := range 4100 {
			record(v, badBucket, fmt.Sprint("user_", i), "n1")
		}
		record(v, badBucket, "h", "n1")
		record(v, badBucket, `secret{team="payroll"}`, "secret-1")

		for _, r := range indexByName(v.Local(&dmtv1.PeerSendersRequest{}).GetOutcomes())[""] {
			if !strings.Contains(r.GetMetric(), "payroll") {
				t.Errorf("the whole table has %v, want the example", r)
			}
			redact(r)
			if strings.Contains(r.String(), "secret") {
				t.Errorf("redact leaves %v", r)
			}
		}
	})
}

func TestView_UnnamedLossOfANodeSilencesNoFullTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newView()
		for i := range 4100 {
			record(v, nodeLoss("memory"), fmt.Sprint("user_", i), "n1")
		}
		record(v, nodeLoss(api.ReasonKernelDropped), "", "n2")

		other, _ := copyOf(v)
		if got := other.Warnings(t.Context(), "user_4099"); len(got) != 1 {
			t.Errorf("Warnings(user_4099) on another member = %q, want one", got)
		}
	})
}

// A sum of problems can make a healthy name warn.
func TestDigest_AddsUpExpectedRowsBeforeProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newView()
		for i := range 100 {
			record(v, outcome.Rejection("bad_bucket", strings.Repeat("x", 150)), fmt.Sprint("bad_", i), "n1")
		}
		for i := range 400 {
			record(v, intake.ReasonIgnoredName, fmt.Sprint("ignored_", i), "n1")
		}

		for _, r := range v.Local(&dmtv1.PeerSendersRequest{NotableOnly: true}).GetOutcomes() {
			if r.GetName() == "" && api.IsProblem(r) {
				t.Errorf("the digest adds up %d problems", r.GetPoints())
			}
		}
	})
}
