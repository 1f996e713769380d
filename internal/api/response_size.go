package api

import (
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// ResponseSize estimates the memory that a part of a response needs until it is sent.
type ResponseSize struct {
	messageBytes int // the protobuf structures
	jsonBytes    int // the keys and numbers in JSON; binary protobuf needs at most half as much
	textBytes    int // the strings, which both encodings contain
}

// The sizes of the parts of responses, without their text.
var (
	resultSize   = ResponseSize{messageBytes: 490, jsonBytes: 170}
	estimateSize = ResponseSize{messageBytes: 420, jsonBytes: 140} // a quantile or statistic
	countSize    = ResponseSize{messageBytes: 150, jsonBytes: 160}
	edgeSize     = ResponseSize{messageBytes: 240, jsonBytes: 100} // an edge of a histogram, with its counts
	detailSize   = ResponseSize{messageBytes: 150, jsonBytes: 90}  // votes, or one resolution
	recordSize   = ResponseSize{messageBytes: 230, jsonBytes: 120} // a metric or node of a list

	// The results of a group share the structures of their labels and units, but each encodes them.
	groupSize = ResponseSize{messageBytes: 550}
	labelSize = ResponseSize{messageBytes: 150}
)

// labelSyntaxBytes is the length of the quotes and separators of a label in JSON, or of its tags in protobuf.
const labelSyntaxBytes = 8

func (s *ResponseSize) add(count int, part ResponseSize) {
	s.messageBytes += count * part.messageBytes
	s.jsonBytes += count * part.jsonBytes
	s.textBytes += count * part.textBytes
}

// Bytes returns the peak memory with one of the two encodings.
func (s ResponseSize) Bytes(isJSON bool) int {
	encoding := s.jsonBytes/2 + s.textBytes
	if isJSON {
		encoding = 2 * (s.jsonBytes + s.textBytes) // MarshalJSON joins parts
	}

	// The results that a message is built from take up to half its size, and are gone before it is encoded.
	return s.messageBytes + max(s.messageBytes/2, encoding)
}

// AddRecord adds a metric or node of a list.
func (s *ResponseSize) AddRecord(name string) {
	s.add(1, recordSize)
	s.messageBytes += len(name) // that of a past metric or node is in memory only for the list
	s.textBytes += escapedLength(name)
}

// AddOutlier adds a node of a ranking.
func (s *ResponseSize) AddOutlier(node string) {
	s.AddRecord(node)
	s.add(3, estimateSize)
}

// AddResults adds the results of a query.
func (s *ResponseSize) AddResults(results []window.Result) {
	groupTextBytes := 0
	for i := range results {
		r := &results[i]
		if i == 0 || !isSameGroup(r, &results[i-1]) {
			s.add(1, groupSize)
			s.add(len(r.Labels)+len(r.Units), labelSize)
			groupTextBytes = textLengthOfGroup(r)
		}
		s.textBytes += groupTextBytes + escapedLength(r.Node)

		s.add(1, resultSize)
		s.add(len(r.Estimates)+len(r.Stats), estimateSize)
		s.add(len(r.Counts), countSize)
		s.add(len(r.Resolutions), detailSize)
		if r.Extremes != nil {
			s.add(2, estimateSize)
		}
		if r.Histogram != nil {
			s.add(len(r.Histogram.Counts), edgeSize)
		}
		if r.Votes != nil {
			s.add(1, detailSize)
			s.add(len(r.Votes.Pooled), estimateSize)
			s.textBytes += escapedLength(r.Votes.Node)
		}
	}
}

func textLengthOfGroup(r *window.Result) (length int) {
	for _, l := range r.Labels {
		length += len(l.Name) + escapedLength(l.Value) + labelSyntaxBytes
	}
	for _, unit := range r.Units {
		length += escapedLength(unit) + labelSyntaxBytes
	}
	return length
}

// escapedLength returns the length of printable text in JSON.
func escapedLength(text string) int {
	return len(text) + strings.Count(text, `"`) + strings.Count(text, `\`)
}
