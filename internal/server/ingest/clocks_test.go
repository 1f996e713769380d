package ingest

import (
	"math"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/validate"
)

func TestConfirmClockSkew_NeedsBothClocks(t *testing.T) {
	now := time.Unix(1795428000, 0)
	f := func(name string, reported, sent, want time.Duration) {
		t.Helper()
		report := &dmtv1.ClockReport{AheadMs: reported.Milliseconds(), SentMs: now.Add(sent).UnixMilli()}
		if got := confirmClockSkew(report, now); got != want {
			t.Errorf("%s: skew = %v, want %v", name, got, want)
		}
	}
	f("ahead", time.Minute, time.Minute, time.Minute)
	f("behind, with a slow upload", -time.Minute, -time.Hour, -time.Minute)
	f("stale log clock", time.Hour, 0, 0)
	f("stale log clock, with a slow upload", time.Hour, -time.Minute, 0)
	f("corrected since", -time.Hour, 0, 0)
	f("this member is behind", 0, time.Hour, 0)
	f("centuries ahead", math.MaxInt64, math.MaxInt64, 876000*time.Hour)
	f("centuries behind", math.MinInt64, math.MinInt64, -876000*time.Hour)
}

func TestListMistimedSketches_SkipsRejectionsAndFurtherNodes(t *testing.T) {
	b := &dmtv1.Batch{}
	for _, node := range "abcdefghijkb" {
		b.Entries = append(b.Entries, &dmtv1.Entry{Node: string(node)})
	}
	result := &dmtv1.BatchResult{Status: dmtv1.BatchResult_APPLIED, Refused: []*dmtv1.Refusal{{Entry: 0}}}

	got := ""
	for _, p := range listMistimedSketches([]*dmtv1.Batch{b}, []*dmtv1.BatchResult{result}) {
		got += p.Node
	}
	if want := "bcdefghib"; got != want {
		t.Errorf("nodes = %s, want %s", got, want)
	}
}

func TestIngestResponse_MarksOnlyAnUnsettledClock(t *testing.T) {
	in := newTestIngester(t, validate.Limits{})
	for _, unsettled := range []bool{false, true} {
		res, err := in.buildIngestResponse(&validate.Validator{ClockUnsynced: unsettled}, nil, nil, nil)
		if err != nil || (res.ClockUnsettled != nil) != unsettled {
			t.Errorf("response = %v, %v, want the mark to be %v", res, err, unsettled)
		}
	}
}
