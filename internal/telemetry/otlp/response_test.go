package otlp

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

func TestResponse_ReportsVerdicts(t *testing.T) {
	var a Response
	p := Point{Metric: `latency{route="/"}`}
	for _, verdict := range []stream.Verdict{stream.Counted, stream.Repeated, stream.Late} {
		a.RecordVerdict(p, verdict, nil)
	}
	if a.Text() != "" || a.Encode(Protobuf) != nil {
		t.Errorf("Text = %q, want it empty", a.Text())
	}
	a.RecordVerdict(p, stream.Baseline, nil)
	if a.RejectedCount() != 0 || !strings.HasPrefix(a.Text(), `noted 1 point of "latency": `) {
		t.Errorf("after a baseline: %d rejected, %s", a.RejectedCount(), a.Text())
	}
	a.RecordVerdict(p, stream.Conflict, nil)
	a.RecordVerdict(Point{Metric: "size"}, stream.Conflict, nil)
	a.RecordVerdict(p, stream.Conflict, errors.New("no time"))
	if text := a.Text(); a.RejectedCount() != 3 || !strings.Contains(text, `. refused 2 points of "latency" and others: `) || !strings.HasSuffix(text, "no time") {
		t.Errorf("%d rejected, %s", a.RejectedCount(), text)
	}
}

func TestResponse_Encode(t *testing.T) {
	var a Response
	a.Reject(Point{Metric: "m"}, intake.NewRejection("r", "why"))
	const text = `refused 1 point of "m": why`
	if got, want := hex.EncodeToString(a.Encode(Protobuf)), "0a1f"+"0801"+"121b"+hex.EncodeToString([]byte(text)); got != want {
		t.Errorf("protobuf %s, want %s", got, want)
	}
	if got, want := string(a.Encode(JSON)), `{"partialSuccess":{"errorMessage":"refused 1 point of \"m\": why","rejectedDataPoints":"1"}}`; got != want {
		t.Errorf("JSON %s, want %s", got, want)
	}
	if got, want := hex.EncodeToString(EncodeStatus(Protobuf, 14, "x")), "080e"+"120178"; got != want {
		t.Errorf("status %s, want %s", got, want)
	}
	if got, want := string(EncodeStatus(JSON, 3, "\xff")), `{"code":3,"message":"?"}`; got != want {
		t.Errorf("status %s, want %s", got, want)
	}
}

// The text must be short, because SDKs log it and gRPC limits its size.
func TestResponse_TextIsBounded(t *testing.T) {
	var a Response
	for i := range 200 {
		a.rejectPoint(strings.Repeat("\x01é", 1000), outcome.Point{}, intake.NewRejection("r", fmt.Sprint(i/2, strings.Repeat("é", 1000))))
	}
	text := a.Text()
	if len(text) > 8<<10 || !utf8.ValidString(text) || a.RejectedCount() != 200 || !strings.HasSuffix(text, "refused 184 points for other reasons") {
		t.Errorf("%d bytes for %d points: %s", len(text), a.RejectedCount(), text)
	}
}

func TestFormatOf(t *testing.T) {
	f := func(contentType string, want Format, ok bool) {
		t.Helper()
		if got, found := FormatOf(contentType); got != want || found != ok {
			t.Errorf("%q is %d, %v", contentType, got, found)
		}
	}
	f("application/x-protobuf", Protobuf, true)
	f("application/json; charset=utf-8", JSON, true)
	f("Application/JSON", JSON, true)
	f("text/plain", 0, false)
	f("", 0, false)
}

func TestResponse_RejectsIgnoredPointsUnlessTheirMetricIsNeverTaken(t *testing.T) {
	for reason, want := range map[outcome.Reason]uint64{
		stream.ReasonLate: 2, stream.ReasonImplausibleRate: 2,
		stream.ReasonRepeated: 0, intake.ReasonIgnoredName: 0, reasonLongTaskTimer: 0,
	} {
		var r Response
		r.Outcomes().Add(reason, outcome.Point{Metric: "m"})
		r.Outcomes().Add(reason, outcome.Point{Metric: "m"})
		r.RejectIgnored()
		if r.RejectedCount() != want || strings.Contains(r.Text(), reason.Remedy) != (want > 0) {
			t.Errorf("%s: %d rejected, %q, want %d", reason.Code, r.RejectedCount(), r.Text(), want)
		}
	}
}
