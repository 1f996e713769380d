package otlp

import (
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/stream"
)

const (
	// maxNotes is how many reasons an answer names. SDKs log the text at every export.
	maxNotes = 8

	maxNameText   = 80
	maxReasonText = 400
)

// Answer collects what the sender of a request is told. The zero value is the answer to a
// request that was taken in full. It is not safe for concurrent use.
type Answer struct {
	// Ignored is how many points of gauges and sums were left out. The sender is not told:
	// nearly all send some, and would log an error at every export.
	Ignored uint64

	tally    intake.Tally
	rejected uint64
	notes    []note
	unnamed  uint64 // points refused for reasons past maxNotes
}

// note is one reason, and the points that it holds for.
type note struct {
	refused bool
	why     intake.Refusal
	metric  string // the first
	others  bool   // there are more
	points  uint64
}

// Refuse says that a point was not counted, and why.
func (a *Answer) Refuse(p Point, why *intake.Refusal) { a.refuse(p.Metric.Name(), 1, why) }

// Say says what the verdict or the error of stream.Next means for the sender: nothing if the
// values of the point are counted. An error must be about the point.
func (a *Answer) Say(p Point, what stream.Verdict, err error) {
	switch {
	case err != nil:
		a.Refuse(p, intake.NewRefusal(intake.ReasonBadPoint, err.Error()))
	case what == stream.Conflict:
		a.Refuse(p, errShared)
	case what == stream.Baseline:
		a.warn(p.Metric.Name(), 1, warnBaseline)
	}
}

func (a *Answer) refuse(metric string, points uint64, why *intake.Refusal) {
	if points == 0 {
		return
	}
	a.tally.Add(intake.Rejected{Reason: why.Reason, Count: points, Metric: metric, Message: why.Message})
	a.rejected += points
	if !a.note(note{true, *why, metric, false, points}) {
		a.unnamed += points
	}
}

func (a *Answer) warn(metric string, points uint64, why *intake.Refusal) {
	a.note(note{false, *why, metric, false, points})
}

// note keeps a reason. It returns false if there are too many.
func (a *Answer) note(n note) bool {
	for i := range a.notes {
		if old := &a.notes[i]; old.why == n.why && old.refused == n.refused {
			old.points += n.points
			old.others = old.others || old.metric != n.metric
			return true
		}
	}
	if len(a.notes) == maxNotes {
		return false
	}
	a.notes = append(a.notes, n)
	return true
}

// Tally returns the rejected points by reason.
func (a *Answer) Tally() intake.Tally { return a.tally }

// Rejected returns how many points were refused.
func (a *Answer) Rejected() uint64 { return a.rejected }

// Text returns the refusals and warnings in a few sentences for people, empty if there are
// none. It has at most 8 KiB.
func (a *Answer) Text() string {
	var parts []string
	for _, n := range a.notes {
		verb := "noted"
		if n.refused {
			verb = "refused"
		}
		metric := strconv.Quote(intake.Shorten(n.metric, maxNameText))
		if n.others {
			metric += " and others"
		}
		parts = append(parts, fmt.Sprintf("%s %s of %s: %s", verb, pointsText(n.points), metric, intake.Shorten(n.why.Message, maxReasonText)))
	}
	if a.unnamed > 0 {
		parts = append(parts, fmt.Sprintf("refused %s for other reasons", pointsText(a.unnamed)))
	}
	return strings.Join(parts, ". ")
}

func pointsText(n uint64) string {
	if n == 1 {
		return "1 point"
	}
	return fmt.Sprintf("%d points", n)
}

// Encode returns the answer as an ExportMetricsServiceResponse:
//
//	message ExportMetricsServiceResponse { ExportMetricsPartialSuccess partial_success = 1; }
//	message ExportMetricsPartialSuccess { int64 rejected_data_points = 1; string error_message = 2; }
func (a *Answer) Encode(f Format) []byte {
	text := a.Text()
	if f == JSON {
		if text == "" {
			return []byte("{}")
		}
		return mustJSON(map[string]any{"partialSuccess": map[string]string{
			"rejectedDataPoints": strconv.FormatUint(a.rejected, 10), "errorMessage": text,
		}})
	}
	if text == "" {
		return nil
	}
	var partial []byte
	if a.rejected > 0 {
		partial = protowire.AppendVarint(protowire.AppendTag(partial, 1, protowire.VarintType), a.rejected)
	}
	partial = protowire.AppendString(protowire.AppendTag(partial, 2, protowire.BytesType), text)
	return protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), partial)
}

// EncodeStatus returns the body of an answer that is an error, with a gRPC status code:
//
//	message Status { int32 code = 1; string message = 2; }
func EncodeStatus(f Format, code uint32, message string) []byte {
	message = strings.ToValidUTF8(message, "?")
	if f == JSON {
		return mustJSON(map[string]any{"code": code, "message": message})
	}
	b := protowire.AppendVarint(protowire.AppendTag(nil, 1, protowire.VarintType), uint64(code))
	return protowire.AppendString(protowire.AppendTag(b, 2, protowire.BytesType), message)
}

// mustJSON writes maps of texts and numbers, which cannot fail.
func mustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic("otlp: " + err.Error())
	}
	return b
}
