package promapi

import (
	"bufio"
	"math"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/server/promql"
)

// writeResult writes the value of an expression, followed by its statistics unless stats is empty.
// Times are numbers and values are strings, as Grafana requires.
//
//	{"resultType":"matrix","result":[{"metric":{"job":"a"},"values":[[1790000000,"1.5"]]}]}
//	{"resultType":"vector","result":[{"metric":{"job":"a"},"value":[1790000000.123,"1.5"]}]}
//	{"resultType":"scalar","result":[1790000000,"2"]}
//
// Histogram results have the fields "histogram" and "histograms" instead of "value" and "values".
// See writeHistogram for their format.
func writeResult(to *bufio.Writer, r *promql.Result, at promql.Instants, stats string) {
	w := resultWriter{Writer: to, instants: at, timeTexts: make([]string, at.Len())}
	w.labelTexts, w.edgeTextByBits = make(map[labels.Label]string), make(map[uint64]string)
	switch value := r.Value.(type) {
	case prom.Scalar:
		w.writeText(`{"resultType":"scalar","result":`)
		w.writeSample(value.T, value.V)
	case prom.String:
		w.writeText(`{"resultType":"string","result":`)
		w.writeText(w.sampleStart(value.T))
		w.writeText(jsonText(value.V) + "]")
	case prom.Vector:
		w.writeText(`{"resultType":"vector","result":`)
		writeList(&w, value, func(s prom.Sample) {
			w.beginSeries(s.Metric, "value")
			w.writeSample(s.T, s.F)
			w.writeText("}")
		})
	case prom.Matrix:
		w.writeText(`{"resultType":"matrix","result":`)
		writeList(&w, value, func(s prom.Series) {
			w.beginSeries(s.Metric, "values")
			w.writePoints(s.Floats)
			w.writeText("}")
		})
	default:
		w.writeHeatMaps(r.HeatMaps, at.Step > 0)
	}
	if stats != "" {
		w.writeText(`,"stats":` + stats)
	}
	w.writeText("}")
}

func (w *resultWriter) writeHeatMaps(list []promql.HeatMap, isRangeQuery bool) {
	if isRangeQuery {
		w.writeText(`{"resultType":"matrix","result":`)
	} else {
		w.writeText(`{"resultType":"vector","result":`)
	}
	writeList(w, list, func(m promql.HeatMap) {
		if isRangeQuery {
			w.beginSeries(m.Labels, "histograms")
			writeList(w, m.Histograms, w.writeHistogram)
		} else {
			w.beginSeries(m.Labels, "histogram")
			w.writeHistogram(m.Histograms[0])
		}
		w.writeText("}")
	})
}

func writeList[T any](w *resultWriter, list []T, write func(T)) {
	w.writeText("[")
	for i := range list {
		if i > 0 {
			w.writeText(",")
		}
		write(list[i])
	}
	w.writeText("]")
}

type resultWriter struct {
	*bufio.Writer
	scratch  []byte
	instants promql.Instants

	// Formatting numbers is most of the work of writing a result. Timestamps, labels and bin edges repeat
	// in every series, so their text is cached.
	timeTexts      []string // the beginning of a sample, for each of the instants
	labelTexts     map[labels.Label]string
	edgeTextByBits map[uint64]string // formatted histogram bin edges, keyed by their float64 bits
}

func (w *resultWriter) writeText(s string) { _, _ = w.WriteString(s) } // fails only if the client has disconnected

// beginSeries opens the JSON object of a series. It writes the labels, and then a key such as
// "values", which the argument field names.
func (w *resultWriter) beginSeries(all labels.Labels, field string) {
	w.writeText(`{"metric":{`)
	comma := ""
	all.Range(func(l labels.Label) {
		text, ok := w.labelTexts[l]
		if !ok {
			text = jsonText(l.Name) + ":" + jsonText(l.Value)
			if len(w.labelTexts) < maxCachedTexts && len(text) <= maxCachedTextBytes {
				w.labelTexts[l] = text
			}
		}
		w.writeText(comma)
		w.writeText(text)
		comma = ","
	})
	w.writeText(`},"` + field + `":`)
}

// sampleStart returns the opening bracket and the timestamp of a sample.
func (w *resultWriter) sampleStart(ms int64) string {
	step := int((ms - w.instants.From) / max(1, w.instants.Step))
	isInstant := step >= 0 && step < len(w.timeTexts) && w.instants.At(step) == ms
	if isInstant && w.timeTexts[step] != "" {
		return w.timeTexts[step]
	}
	text := "[" + formatMillisAsSeconds(ms) + ","
	if isInstant {
		w.timeTexts[step] = text
	}
	return text
}

// writePoints writes the samples of a series. Rates of rare events repeat, and are formatted once.
func (w *resultWriter) writePoints(points []prom.FPoint) {
	b := append(w.AvailableBuffer(), '[')
	var number []byte
	for i, p := range points {
		if i > 0 {
			b = append(b, ',')
		}
		if i == 0 || math.Float64bits(p.F) != math.Float64bits(points[i-1].F) {
			number = w.formatNumber(p.F)
		}
		b = append(append(append(b, w.sampleStart(p.T)...), number...), ']')
	}
	_, _ = w.Write(append(b, ']')) // fails only if the client has disconnected
}

func formatMillisAsSeconds(ms int64) string {
	return strconv.FormatFloat(float64(ms)/1000, 'f', -1, 64)
}

// formatNumber returns f as a JSON string. The result is valid until the next call.
func (w *resultWriter) formatNumber(f float64) []byte {
	form := byte('f')
	if abs := math.Abs(f); abs != 0 && (abs < 1e-6 || abs >= 1e21) {
		form = 'e'
	}
	w.scratch = append(strconv.AppendFloat(append(w.scratch[:0], '"'), f, form, -1, 64), '"')
	return w.scratch
}

// writeNumber writes f as a JSON string. The write fails only if the client has disconnected.
func (w *resultWriter) writeNumber(f float64) { _, _ = w.Write(w.formatNumber(f)) }

// These limit the caches of labels and bin edges, which would otherwise grow with the result.
const (
	maxCachedTexts     = 1024
	maxCachedTextBytes = 1024
)

// writeBinEdge writes a bin edge as a JSON string, using the cache.
func (w *resultWriter) writeBinEdge(f float64) {
	text, ok := w.edgeTextByBits[math.Float64bits(f)]
	if !ok {
		text = string(w.formatNumber(f))
		if len(w.edgeTextByBits) < maxCachedTexts {
			w.edgeTextByBits[math.Float64bits(f)] = text
		}
	}
	w.writeText(text)
}

func (w *resultWriter) writeSample(ms int64, f float64) {
	w.writeText(w.sampleStart(ms))
	w.writeNumber(f)
	w.writeText("]")
}

// writeHistogram writes h as [time,{"count":"6","sum":"12.5","buckets":[[1,"1","2","2"]]}]. The
// leading 1 of a bucket means that it includes its lower edge and excludes its upper edge; 0 means
// the reverse.
func (w *resultWriter) writeHistogram(h promql.Histogram) {
	if h.Raw != nil {
		w.writeText(string(h.Raw))
		return
	}
	w.writeText(w.sampleStart(h.T))
	w.writeText(`{"count":`)
	w.writeNumber(h.Count)
	w.writeText(`,"sum":`)
	w.writeNumber(h.Sum)
	w.writeText(`,"buckets":`)
	writeList(w, h.Bins, func(b promql.Bin) {
		if h.ClosedRight {
			w.writeText("[0,")
		} else {
			w.writeText("[1,")
		}
		w.writeBinEdge(b.From)
		w.writeText(",")
		w.writeBinEdge(b.To)
		w.writeText(",")
		w.writeNumber(b.Count)
		w.writeText("]")
	})
	w.writeText("}]")
}
