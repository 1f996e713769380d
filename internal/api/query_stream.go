package api

import (
	"fmt"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxEstimatesPerMessage limits one message of a streamed response to about 100 KiB. A single
// result with more estimates is still sent as one message.
const maxEstimatesPerMessage = 1 << 10

// PartToProto converts one part of a streamed query response to messages, and calls send for each
// message. The first part has no results, and becomes the header message (field Head). The argument
// estimates is the number of estimates in each result, and decides how many results fit into a
// message.
func PartToProto(part window.Answer, estimates int, send func(*dmtv1.QueryStreamResponse) error) error {
	if len(part.Results) == 0 {
		return send(&dmtv1.QueryStreamResponse{Head: AnswerToProto(part)})
	}
	for chunk := range slices.Chunk(part.Results, ResultsPerMessage(estimates)) {
		if err := send(&dmtv1.QueryStreamResponse{Results: ResultsToProto(chunk)}); err != nil {
			return err
		}
	}
	return nil
}

// ResultsPerMessage returns how many results with the given number of estimates share a message of a stream.
func ResultsPerMessage(estimates int) int { return max(1, maxEstimatesPerMessage/max(1, estimates)) }

// EndToProto returns the last message of a streamed response with the given number of results.
func EndToProto(results int) *dmtv1.QueryStreamResponse {
	return &dmtv1.QueryStreamResponse{End: &dmtv1.QueryStreamEnd{Results: uint64(results)}}
}

// PartReader decodes the messages of one streamed response. The zero value expects the head
// message.
type PartReader struct {
	header      window.Answer
	hasHeader   bool
	resultCount uint64

	// Ended is set once the whole response has been read.
	Ended bool
}

// Read decodes the next message of the response. The returned Answer holds the results in m, and
// takes its other fields from the response's first message. The first and the last message have no
// results. An invalid or out-of-order message gives a *window.InputError.
func (p *PartReader) Read(m *dmtv1.QueryStreamResponse) (window.Answer, error) {
	bad := func(field, format string, args ...any) (window.Answer, error) {
		return window.Answer{}, &window.InputError{Field: field, Reason: ReasonConflict, Message: fmt.Sprintf(format, args...)}
	}
	switch {
	case p.Ended:
		return bad("end", "unexpected message after the end of the response")
	case p.hasHeader == (m.GetHead() != nil):
		return bad("head", "must be in the first message and in no other")
	case !p.hasHeader:
		var err error
		if p.header, err = AnswerFromProto(m.GetHead()); err != nil {
			return window.Answer{}, prefixField("head.", err)
		}
		if len(p.header.Results)+len(m.GetResults()) > 0 || m.GetEnd() != nil {
			return bad("head", "must not share a message with results or end")
		}
		p.hasHeader = true
		return p.header, nil
	}
	part := p.header
	var err error
	if part.Results, err = listFromProto("results", m.GetResults(), resultFromProto); err != nil {
		return window.Answer{}, err
	}
	p.resultCount += uint64(len(part.Results))
	if end := m.GetEnd(); end != nil {
		if end.GetResults() != p.resultCount {
			return bad("end.results", "received %d results, want %d", p.resultCount, end.GetResults())
		}
		p.Ended = true
	}
	return part, nil
}
