package promapi

import (
	"bufio"
	"math"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/promql"
)

// writeResult writes the value of an expression, and the JSON of its statistics unless that is
// empty. Times are numbers and values are strings, as Grafana requires.
//
//	{"resultType":"matrix","result":[{"metric":{"job":"a"},"values":[[1790000000,"1.5"]]}]}
//	{"resultType":"vector","result":[{"metric":{"job":"a"},"value":[1790000000.123,"1.5"]}]}
//	{"resultType":"scalar","result":[1790000000,"2"]}
//
// In place of value and values, histogram and histograms have objects: see histogram.
func writeResult(to *bufio.Writer, r *promql.Result, graph bool, stats string) {
	w := resultWriter{Writer: to, times: make(map[int64]string), edges: make(map[uint64]string)}
	switch value := r.Value.(type) {
	case prom.Scalar:
		w.text(`{"resultType":"scalar","result":`)
		w.value(value.T, value.V)
	case prom.String:
		w.text(`{"resultType":"string","result":`)
		w.time(value.T)
		w.text(jsonText(value.V) + "]")
	case prom.Vector:
		w.text(`{"resultType":"vector","result":`)
		writeList(&w, value, func(s prom.Sample) {
			w.metric(s.Metric, "value")
			w.value(s.T, s.F)
			w.text("}")
		})
	case prom.Matrix:
		w.text(`{"resultType":"matrix","result":`)
		writeList(&w, value, func(s prom.Series) {
			w.metric(s.Metric, "values")
			writeList(&w, s.Floats, func(p prom.FPoint) { w.value(p.T, p.F) })
			w.text("}")
		})
	default:
		w.heatMaps(r.HeatMaps, graph)
	}
	if stats != "" {
		w.text(`,"stats":` + stats)
	}
	w.text("}")
}

func (w *resultWriter) heatMaps(list []promql.HeatMap, graph bool) {
	if graph {
		w.text(`{"resultType":"matrix","result":`)
	} else {
		w.text(`{"resultType":"vector","result":`)
	}
	writeList(w, list, func(m promql.HeatMap) {
		if graph {
			w.metric(m.Labels, "histograms")
			writeList(w, m.Histograms, w.histogram)
		} else {
			w.metric(m.Labels, "histogram")
			w.histogram(m.Histograms[0])
		}
		w.text("}")
	})
}

func writeList[T any](w *resultWriter, list []T, write func(T)) {
	w.text("[")
	for i := range list {
		if i > 0 {
			w.text(",")
		}
		write(list[i])
	}
	w.text("]")
}

type resultWriter struct {
	*bufio.Writer
	scratch []byte

	// Formatting a number is the largest part of the work, and these repeat in every series.
	times map[int64]string  // by Unix milliseconds
	edges map[uint64]string // of histogram bins, by their bits
}

func (w *resultWriter) text(s string) { _, _ = w.WriteString(s) } // fails only if the client has disconnected

// metric begins the object of a series, up to the value of its second field.
func (w *resultWriter) metric(all labels.Labels, field string) {
	w.text(`{"metric":{`)
	comma := ""
	all.Range(func(l labels.Label) {
		w.text(comma + jsonText(l.Name) + ":" + jsonText(l.Value))
		comma = ","
	})
	w.text(`},"` + field + `":`)
}

// time begins a sample.
func (w *resultWriter) time(ms int64) {
	text, ok := w.times[ms]
	if !ok {
		text = "[" + secondsText(ms) + ","
		w.times[ms] = text
	}
	w.text(text)
}

func secondsText(ms int64) string { return strconv.FormatFloat(float64(ms)/1000, 'f', -1, 64) }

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

func (w *resultWriter) value(ms int64, f float64) {
	w.time(ms)
	w.number(f)
	w.text("]")
}

// histogram writes h as
// [time,{"count":"6","sum":"12.5","buckets":[[1,"1","2","2"]]}]. The 1 means that a
// bucket is closed on the left and open on the right.
func (w *resultWriter) histogram(h promql.Histogram) {
	w.time(h.T)
	w.text(`{"count":`)
	w.number(h.Count)
	w.text(`,"sum":`)
	w.number(h.Sum)
	w.text(`,"buckets":`)
	writeList(w, h.Bins, func(b promql.Bin) {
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
	})
	w.text("}]")
}
