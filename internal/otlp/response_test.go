package otlp

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

func TestAnswer_ReportsVerdicts(t *testing.T) {
	var a Answer
	p := Point{Metric: `latency{route="/"}`}
	for _, verdict := range []stream.Verdict{stream.Counted, stream.Repeated, stream.Late} {
		a.Say(p, verdict, nil)
	}
	if a.Text() != "" || a.Encode(Protobuf) != nil {
		t.Errorf("Text = %q, want it empty", a.Text())
	}
	a.Say(p, stream.Baseline, nil)
	if a.Rejected() != 0 || !strings.HasPrefix(a.Text(), `noted 1 point of "latency": `) {
		t.Errorf("after a baseline: %d rejected, %s", a.Rejected(), a.Text())
	}
	a.Say(p, stream.Conflict, nil)
	a.Say(Point{Metric: "size"}, stream.Conflict, nil)
	a.Say(p, stream.Conflict, errors.New("no time"))
	if text := a.Text(); a.Rejected() != 3 || !strings.Contains(text, `. refused 2 points of "latency" and others: `) || !strings.HasSuffix(text, "no time") {
		t.Errorf("%d rejected, %s", a.Rejected(), text)
	}
}

func TestAnswer_Encode(t *testing.T) {
	var a Answer
	a.Refuse(Point{Metric: "m"}, intake.NewRefusal("r", "why"))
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
func TestAnswer_TextIsBounded(t *testing.T) {
	var a Answer
	for i := range 100 {
		a.rejectPoints(strings.Repeat("\x01é", 1000), 2, intake.NewRefusal("r", fmt.Sprint(i, strings.Repeat("é", 1000))))
	}
	text := a.Text()
	if len(text) > 8<<10 || !utf8.ValidString(text) || a.Rejected() != 200 || !strings.HasSuffix(text, "refused 184 points for other reasons") {
		t.Errorf("%d bytes for %d points: %s", len(text), a.Rejected(), text)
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
