package datafile

import (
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

// Stored is a sketch as a cluster had it.
type Stored struct {
	Metric string
	Width  window.Width // the values were measured within it from the time of the row
	Sketch *sketch.Sketch
}

// AppendStored appends the line that "dmt export" writes for a row, with its end. Count,
// min, max and bins follow from the sketch, and are there for other programs. The values
// of a bin lie from its lower to its upper bound, both included. Integers beyond 2^53 are
// strings, and so is every count. An open end is "-inf" or "inf", followed by "open_below"
// or "open_above". "bounds" says that min and max are only bounds, and "encoding":2 that
// the sketch is layered, so that bins may overlap.
//
//	{"metric":"m","node":"a","start":"2026-11-23T10:00:00Z","width":"10s","count":"3","min":1,"max":9,
//	 "bins":[{"lower":1,"upper":1,"count":"2"},{"lower":9,"upper":9,"count":"1"}],"sketch":"BASE64"}
func AppendStored(b []byte, r *Row) ([]byte, error) {
	s := r.Stored.Sketch
	encoded, err := s.MarshalBinary()
	if err != nil {
		return b, err
	}
	b = appendText(append(b, `{"metric":`...), r.Stored.Metric)
	b = appendText(append(b, `,"node":`...), r.Node)
	b = appendText(append(b, `,"start":`...), window.FormatTime(r.Unix))
	b = appendText(append(b, `,"width":`...), window.FormatDuration(time.Duration(r.Stored.Width)*time.Second))
	b = appendCount(append(b, ','), s.Count())
	x := window.ExtremesOf(s)
	b = appendEnds(append(b, ','), `"min":`, s.Min(), `,"max":`, s.Max(), x != nil && x.Min.OpenBelow, x != nil && x.Max.OpenAbove)
	if x != nil {
		b = append(b, `,"bounds":true`...)
	}
	if s.Layered() {
		b = append(b, `,"encoding":2`...)
	}
	b = append(b, `,"bins":`...)
	before := byte('[')
	for bin := range s.Bins() {
		b = appendEnds(append(b, before), `{"lower":`, bin.Lower, `,"upper":`, bin.Upper, bin.OpenBelow, bin.OpenAbove)
		b = append(appendCount(append(b, ','), bin.Count), '}')
		before = ','
	}
	b = base64.StdEncoding.AppendEncode(append(b, `],"sketch":"`...), encoded)
	return append(b, "\"}\n"...), nil
}

func appendText(b []byte, s string) []byte {
	text, _ := json.Marshal(s) // never fails for a string
	return append(b, text...)
}

func appendNumber(b []byte, n sketch.Number) []byte {
	text, _ := n.MarshalJSON() // never fails
	return append(b, text...)
}

// appendEnds appends two ends behind their keys, and which of them are open.
func appendEnds(b []byte, lowerKey string, lower sketch.Number, upperKey string, upper sketch.Number, openBelow, openAbove bool) []byte {
	if b = append(b, lowerKey...); openBelow {
		b = append(b, `"-inf","open_below":true`...)
	} else {
		b = appendNumber(b, lower)
	}
	if b = append(b, upperKey...); openAbove {
		return append(b, `"inf","open_above":true`...)
	}
	return appendNumber(b, upper)
}

func appendCount(b []byte, n uint64) []byte {
	return append(strconv.AppendUint(append(b, `"count":"`...), n, 10), '"')
}

// stored reads the current line of a file of "dmt export".
func (r *Reader) stored() (row Row, err error) {
	if !utf8.ValidString(r.records.text) {
		return row, errors.New("not UTF-8, as JSON is")
	}
	var line struct {
		Metric, Node, Start, Width string
		Count                      *uint64 `json:"count,string"`
		Sketch                     []byte
	}
	if err := json.Unmarshal([]byte(r.records.text), &line); err != nil {
		return row, fmt.Errorf("no line of dmt export: %w", err)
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
		return row, fmt.Errorf("start %.40q is no time as dmt export writes it", line.Start)
	}
	width, err := window.ParseDuration(line.Width)
	if err != nil || width < time.Second || width > 24*time.Hour || width%time.Second != 0 {
		return row, fmt.Errorf("width %.40q is no time of a second to a day", line.Width)
	}
	s := new(sketch.Sketch)
	if err := s.UnmarshalBinary(line.Sketch); err != nil {
		return row, err
	}
	if s.Count() == 0 || line.Count != nil && *line.Count != s.Count() {
		return row, fmt.Errorf("its sketch has %d values, which is not its count", s.Count())
	}
	return Row{Line: r.records.line, Unix: start.Unix(), Node: line.Node, Stored: &Stored{string(metric), window.Width(width / time.Second), s}}, nil
}
