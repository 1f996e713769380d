package client

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestClockSkew_DelaysAreNoError(t *testing.T) {
	f := func(ahead, upload, download time.Duration, unsettled bool, want time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			var out strings.Builder
			s := newSender(nil, Options{Logger: slog.New(slog.NewTextHandler(&out, nil))})
			request := &dmtv1.IngestRequest{}
			try := s.withClockCheck(nil, request, func(context.Context, *member) (*dmtv1.IngestResponse, error) {
				time.Sleep(upload)
				defer time.Sleep(download)
				return &dmtv1.IngestResponse{ClockMs: time.Now().Add(-ahead).UnixMilli(), ClockUnsettled: &unsettled}, nil
			})

			try(t.Context(), nil)
			try(t.Context(), nil)
			if request.Clock.GetAheadMs() != want.Milliseconds() || (out.Len() > 0) != (want != 0) {
				t.Errorf("%v ahead, delays %v and %v: report %v and log %q, want %v", ahead, upload, download, request.Clock, &out, want)
			}

			ahead = 0
			try(t.Context(), nil)
			try(t.Context(), nil)
			if request.Clock.GetAheadMs() != 0 {
				t.Errorf("report of a correct clock = %v, want no error in it", request.Clock)
			}
		})
	}
	f(0, 5*time.Minute, 0, false, 0)
	f(0, 0, 5*time.Minute, false, 0)
	f(4*time.Second, 0, 0, false, 0)
	f(time.Hour, 0, 0, true, 0)
	f(9*time.Minute, time.Minute, time.Minute, false, 8*time.Minute)
	f(-time.Hour, time.Minute, time.Minute, false, -59*time.Minute)
}

func TestClockSkew_FirstWriteReportsIt(t *testing.T) {
	f := func(lag time.Duration, hasClock, want bool) {
		synctest.Test(t, func(t *testing.T) {
			m := &scriptedMember{editStatus: func(res *dmtv1.StatusResponse) {
				res.Clock.Seconds -= int64(lag.Seconds())
				if !hasClock {
					res.Clock, res.WallClock = nil, nil
				}
			}}
			err := m.connect(t).AddValuesAt(t.Context(), "m", "n", time.Unix(1000, 0), []int64{1}, nil)
			if err != nil || (m.added[0].Clock.GetAheadMs() != 0) != want {
				t.Errorf("lag %v, clock %v: sent %v, %v, want a report: %v", lag, hasClock, m.added, err, want)
			}
		})
	}
	f(time.Minute, true, true)
	f(-time.Minute, true, true)
	f(4*time.Second, true, false)
	f(time.Minute, false, false)
}

// After an outage, a client whose clock differs must not send its backlog before the third voter has started.
func TestClockSkew_WaitsBrieflyForAgreement(t *testing.T) {
	f := func(agreesAfter, wantError time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			m := &scriptedMember{editStatus: func(res *dmtv1.StatusResponse) {
				res.Members = []*dmtv1.Member{{}, {}, {}}
				res.Clock.Seconds += 3600
				if time.Since(began) >= agreesAfter {
					res.ClockAgreed = new(true)
				}
			}}
			err := m.connect(t).AddValuesAt(t.Context(), "m", "n", time.Time{}, []int64{1}, nil)
			want := window.FormatTime(began.Add(time.Hour - wantError).Unix())
			if err != nil || m.added[0].At != want {
				t.Errorf("agreement after %v: sent %v, %v, want the time %s", agreesAfter, m.added, err, want)
			}
		})
	}
	f(0, 0)
	f(3*time.Second, 0)
	f(time.Minute, time.Hour)
}
