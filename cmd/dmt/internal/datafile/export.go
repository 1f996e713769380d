package datafile

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Exported is one sketch in the output of "dmt export", with its metric and bucket width.
type Exported struct {
	Metric string
	Width  window.Width // width of the bucket, which starts at the row's time
	Sketch *sketch.Sketch

	// RetryID is set in a file of values that a cluster has rejected. It distinguishes that file from
	// the one that was rejected, which may have the same sketches.
	RetryID string
}

// AppendExported appends the JSON line that "dmt export" writes for a row, including the newline:
//
//	{"metric":"m","node":"a","start":"2026-11-23T10:00:00Z","width":"10s","count":"3","min":1,"max":9,
//	 "bins":[{"lower":1,"upper":1,"count":"2"},{"lower":9,"upper":9,"count":"1"}],"sketch":"BASE64"}
//
// The fields "count", "min", "max" and "bins" are derived from the sketch, for other programs:
//   - A bin includes both its bounds.
//   - Counts are strings, and so are integers beyond 2^53.
//   - An unbounded end is "-inf" or "inf", followed by "open_below" or "open_above".
//   - "bounds":true means that "min" and "max" are not exact.
//   - "encoding":2 marks a layered sketch, whose bins may overlap.
//
// The field "bins" is written only if withBins is true, and "retry" only if Exported.RetryID is set.
func AppendExported(b []byte, r *Row, withBins bool) ([]byte, error) {
	s := r.Exported.Sketch
	encoded, err := s.MarshalBinary()
	if err != nil {
		return b, err
	}
	b = appendJSONString(append(b, `{"metric":`...), r.Exported.Metric)
	b = appendJSONString(append(b, `,"node":`...), r.Node)
	b = appendJSONString(append(b, `,"start":`...), window.FormatTime(r.Unix))
	b = appendJSONString(append(b, `,"width":`...), window.FormatDuration(time.Duration(r.Exported.Width)*time.Second))
	b = appendCount(append(b, ','), s.Count())
	extremes := window.ExtremesOf(s)
	b = appendBounds(append(b, ','), `"min":`, s.Min(), `,"max":`, s.Max(), extremes != nil && extremes.Min.OpenBelow, extremes != nil && extremes.Max.OpenAbove)
	if extremes != nil {
		b = append(b, `,"bounds":true`...)
	}
	if s.Layered() {
		b = append(b, `,"encoding":2`...)
	}
	if id := r.Exported.RetryID; id != "" {
		b = appendJSONString(append(b, `,"retry":`...), id)
	}
	if withBins {
		b = append(b, `,"bins":`...)
		separator := byte('[')
		for bin := range s.Bins() {
			b = appendBounds(append(b, separator), `{"lower":`, bin.Lower, `,"upper":`, bin.Upper, bin.OpenBelow, bin.OpenAbove)
			b = append(appendCount(append(b, ','), bin.Count), '}')
			separator = ','
		}
		b = append(b, ']')
	}
	b = base64.StdEncoding.AppendEncode(append(b, `,"sketch":"`...), encoded)
	return append(b, "\"}\n"...), nil
}

// AppendExportError appends the line that ends an incomplete export:
//
//	{"error":"CAUSE"}
func AppendExportError(b []byte, cause error) []byte {
	return append(appendJSONString(append(b, `{"error":`...), cause.Error()), "}\n"...)
}

// errIncompleteExport makes a file with the line of AppendExportError unreadable as a whole.
var errIncompleteExport = errors.New("the export failed here: repeat it, or remove this line to load only a part")

func appendJSONString(b []byte, s string) []byte {
	text, _ := json.Marshal(s) // never fails for a string
	return append(b, text...)
}

func appendNumber(b []byte, n sketch.Number) []byte {
	text, _ := n.MarshalJSON() // marshalling a Number cannot fail
	return append(b, text...)
}

// appendBounds appends a lower and an upper bound under the given JSON keys, and marks each
// unbounded end.
func appendBounds(b []byte, lowerKey string, lower sketch.Number, upperKey string, upper sketch.Number, openBelow, openAbove bool) []byte {
	b = append(b, lowerKey...)
	if openBelow {
		b = append(b, `"-inf","open_below":true`...)
	} else {
		b = appendNumber(b, lower)
	}
	b = append(b, upperKey...)
	if openAbove {
		return append(b, `"inf","open_above":true`...)
	}
	return appendNumber(b, upper)
}

func appendCount(b []byte, n uint64) []byte {
	return append(strconv.AppendUint(append(b, `"count":"`...), n, 10), '"')
}

// parseExportedRow parses the current line of a file written by "dmt export".
func (r *Reader) parseExportedRow() (row Row, err error) {
	if !utf8.ValidString(r.splitter.text) {
		return row, errors.New("JSON line is not valid UTF-8")
	}
	var line struct {
		Metric, Node, Start, Width string
		Retry, Error               string
		Count                      *uint64 `json:"count,string"`
		Sketch                     []byte
	}
	if err := json.Unmarshal([]byte(r.splitter.text), &line); err != nil {
		return row, fmt.Errorf("line is not in the format of dmt export: %w", err)
	}
	if line.Error != "" && line.Metric == "" {
		return row, errIncompleteExport
	}
	metric, err := window.ParseMetric(line.Metric)
	if err != nil {
		return row, err
	}
	if err := window.CheckNode(line.Node); err != nil {
		return row, err
	}
	start, err := time.Parse(time.RFC3339, line.Start)
	if err != nil {
		return row, fmt.Errorf("start %.40q is not an RFC 3339 time", line.Start)
	}
	width, err := window.ParseDuration(line.Width)
	if err != nil || width < time.Second || width > 24*time.Hour || width%time.Second != 0 {
		return row, fmt.Errorf("width %.40q is not a whole number of seconds between 1s and 1d", line.Width)
	}
	s := new(sketch.Sketch)
	if err := s.UnmarshalBinary(line.Sketch); err != nil {
		return row, err
	}
	if s.Count() == 0 || line.Count != nil && *line.Count != s.Count() {
		return row, fmt.Errorf("sketch has %d values, but must be non-empty and match the line's count", s.Count())
	}
	exported := &Exported{Metric: string(metric), Width: window.Width(width / time.Second), Sketch: s, RetryID: line.Retry}
	return Row{Line: r.splitter.lineNumber, Unix: start.Unix(), Node: line.Node, Exported: exported}, nil
}

// IsExport reports whether the first bytes of a file are those of an export.
func IsExport(head []byte) bool {
	line, _, _ := bytes.Cut(head, []byte("\n"))
	return bytes.HasPrefix(line, []byte(`{"metric":"`)) && bytes.Contains(line, []byte(`,"start":"`)) && bytes.Contains(line, []byte(`,"width":"`))
}
