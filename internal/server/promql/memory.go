package promql

import (
	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
)

// These sizes estimate the memory of an expression for package querymem. Those of the engine are in engine_memory.go.
const (
	stepBytes          = 200 // a step of a sketch query: its windows, and the summaries of one series
	scannedSeriesBytes = 360 // without its labels and numbers
	gapBytes           = 100
	liveSpanBytes      = 32
	groupEdgesBytes    = 100 // an entry of groupEdges, without its labels and edges
	seriesBytes        = 140 // a series in a growing list, without its labels and points

	// decodingFactor is the ratio of the memory for decoding a response of the upstream to its size.
	decodingFactor = 8
)

// hold declares further memory for the numbers and series of the expression.
func (v *evaluation) hold(bytes int) error {
	v.heldBytes += bytes
	return v.memory.Need(querymem.Points, 1, v.heldBytes)
}

// appendSeries appends a computed series to a list, and declares its memory.
func (v *evaluation) appendSeries(list *[]prom.Series, l labels.Labels, points []prom.FPoint) error {
	s := prom.Series{Metric: l, Floats: points}
	*list = append(*list, s)
	return v.hold(sizeOfSeries(s))
}

func sizeOfSeries(s prom.Series) int {
	return seriesBytes + int(s.Metric.ByteSize()) + cap(s.Floats)*enginePointBytes
}
