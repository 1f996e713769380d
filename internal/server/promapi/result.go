package promapi

import (
	"bufio"
	"math"
	"strconv"

	"github.com/distributed-median-tracker/dmt/internal/promql"
	"github.com/distributed-median-tracker/dmt/window"
)

// writeResult writes the value of an expression: a matrix for a range, otherwise a scalar or
// a vector. Times are numbers and values are strings, as Grafana requires.
//
//	{"resultType":"matrix","result":[{"metric":{"node":"a"},"values":[[1790000000,"1.5"]]}]}
//	{"resultType":"vector","result":[{"metric":{"node":"a"},"value":[1790000000.123,"1.5"]}]}
//	{"resultType":"scalar","result":[1790000000,"2"]}
//
// In place of value and values, histogram and histograms have objects: see histogram.
func writeResult(to *bufio.Writer, r *promql.Result, at promql.Instants, matrix bool) {
	w := resultWriter{Writer: to, at: at, edges: make(map[uint64]string)}
	series := r.Series
	switch {
	case matrix:
		w.text(`{"resultType":"matrix","result":[`)
		if r.Scalar != nil {
			values := make([]float64, at.Len())
			for i := range values {
				values[i] = *r.Scalar
			}
			series = []promql.Series{{Values: values}}
		}
	case r.Scalar != nil:
		w.text(`{"resultType":"scalar","result":`)
		w.value(0, *r.Scalar)
		w.text("}")
		return
	default:
		w.text(`{"resultType":"vector","result":[`)
	}
	for i, s := range series {
		if i > 0 {
			w.text(",")
		}
		w.series(s, matrix)
	}
	w.text("]}")
}

type resultWriter struct {
	*bufio.Writer
	at      promql.Instants
	scratch []byte

	// Formatting a number is the largest part of the work, and these repeat in every series.
	times []string          // by instant
	edges map[uint64]string // of histogram bins, by their bits
}

func (w *resultWriter) text(s string) { _, _ = w.WriteString(s) } // fails only if the client has disconnected

func (w *resultWriter) series(s promql.Series, matrix bool) {
	w.text(`{"metric":`)
	w.metric(s.Labels)
	name, end := `,"value`, ""
	if s.Histograms != nil {
		name = `,"histogram`
	}
	if w.text(name); matrix {
		w.text(`s":[`)
		end = "]"
	} else {
		w.text(`":`)
	}
	comma := ""
	for i := range w.at.Len() {
		switch {
		case s.Histograms != nil && s.Histograms[i] != nil:
			w.text(comma)
			w.histogram(i, s.Histograms[i])
		case s.Histograms == nil && !promql.Absent(s.Values[i]):
			w.text(comma)
			w.value(i, s.Values[i])
		default:
			continue
		}
		comma = ","
	}
	w.text(end + "}")
}

func (w *resultWriter) metric(labels []window.Label) {
	w.text("{")
	for i, l := range labels {
		if i > 0 {
			w.text(",")
		}
		w.text(jsonText(l.Name) + ":" + jsonText(l.Value))
	}
	w.text("}")
}

func (w *resultWriter) time(i int) {
	if w.times == nil {
		w.times = make([]string, w.at.Len())
	}
	if w.times[i] == "" {
		w.scratch = strconv.AppendFloat(append(w.scratch[:0], '['), float64(w.at.At(i))/1000, 'f', -1, 64)
		w.times[i] = string(append(w.scratch, ','))
	}
	w.text(w.times[i])
}

// format returns a number as a JSON string, which is valid until the next call.
func (w *resultWriter) format(f float64) []byte {
	form := byte('f')
	if abs := math.Abs(f); abs != 0 && (abs < 1e-6 || abs >= 1e21) {
		form = 'e'
	}
	w.scratch = append(strconv.AppendFloat(append(w.scratch[:0], '"'), f, form, -1, 64), '"')
	return w.scratch
}

func (w *resultWriter) number(f float64) { _, _ = w.Write(w.format(f)) } // see text

// maxEdges bounds resultWriter.edges: the outer edges differ from histogram to histogram.
const maxEdges = 1024

// edge is number for an edge of a bin.
func (w *resultWriter) edge(f float64) {
	text, ok := w.edges[math.Float64bits(f)]
	if !ok {
		if text = string(w.format(f)); len(w.edges) < maxEdges {
			w.edges[math.Float64bits(f)] = text
		}
	}
	w.text(text)
}

func (w *resultWriter) value(i int, f float64) {
	w.time(i)
	w.number(f)
	w.text("]")
}

// histogram writes h as
// [time,{"count":"6","sum":"12.5","buckets":[[1,"1","2","2"]]}]. The 1 means that a
// bucket is closed on the left and open on the right.
func (w *resultWriter) histogram(i int, h *promql.Histogram) {
	w.time(i)
	w.text(`{"count":`)
	w.number(h.Count)
	w.text(`,"sum":`)
	w.number(h.Sum)
	w.text(`,"buckets":[`)
	for k, b := range h.Bins {
		if k > 0 {
			w.text(",")
		}
		if h.ClosedRight {
			w.text("[0,")
		} else {
			w.text("[1,")
		}
		w.edge(b.From)
		w.text(",")
		w.edge(b.To)
		w.text(",")
		w.number(b.Count)
		w.text("]")
	}
	w.text("]}]")
}
