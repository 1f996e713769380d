package archive

import (
	"bytes"
	"encoding/binary"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Metric is the record of an archived metric. It replaces the metric's catalogue record and layout
// mark, and the counters of a sole series. The encoding is:
//
//	uvarint length . rows.MetricRow . uvarint HoldsSeries . range Nodes
//	span Live . range Groups . LiveSpans . span Gaps      Live and Gaps are relative to Row.First
//	uvarint length . Layout.Value . zigzag Layout.ChangedMs, unless the length is 0
type Metric struct {
	Row rows.MetricRow
	// Nodes encloses the nodes with values.
	Nodes Range
	// HoldsSeries means that the metric has one series, whose counters equal those of Row and are not
	// in the table of series.
	HoldsSeries bool

	Liveness
	// LiveSpans is the time in which any series was live. It is nil if that has over MaxLiveSpans parts.
	LiveSpans []window.Span
	// Gaps encloses the spans of the metric's gap rows.
	Gaps   window.Span
	Layout marks.Stored
}

// Liveness locates the liveness rows of a metric.
type Liveness struct {
	Live   window.Span // encloses the time in which any series was live
	Groups Range       // encloses node / 64 of the rows
}

func (l Liveness) append(b []byte, base int64) []byte {
	return appendRange(appendSpan(b, l.Live, base), l.Groups)
}

func readLiveness(r *binread.Reader, base int64) Liveness {
	return Liveness{readSpan(r, "live span", base), readRange(r, "liveness rows")}
}

// MaxLiveSpans limits Metric.LiveSpans. With a smaller value, more readers would need the liveness rows.
const MaxLiveSpans = 16

// appendLiveSpans appends ascending, disjoint spans that begin at base or later:
//
//	uvarint spans . per span: uvarint (From - base, or - the To before) . uvarint length
func appendLiveSpans(b []byte, spans []window.Span, base int64) []byte {
	b = binary.AppendUvarint(b, uint64(len(spans)))
	for _, s := range spans {
		b = binary.AppendUvarint(b, uint64(s.From-base))
		b = binary.AppendUvarint(b, uint64(s.Seconds()))
		base = s.To
	}
	return b
}

func readLiveSpans(r *binread.Reader, base int64) (spans []window.Span) {
	for range r.Number("live spans", MaxLiveSpans) {
		from := base + int64(r.Number("pause", 2*rows.MaxSeconds))
		base = from + int64(r.Number("live span", 2*rows.MaxSeconds))
		spans = append(spans, window.Span{From: from, To: base})
	}
	return spans
}

// Values returns the span of the starts of the base buckets with values.
func (m *Metric) Values() window.Span {
	if m.Row.Count == 0 {
		return window.Span{}
	}
	return window.Span{From: m.Row.First, To: m.Row.Last + 1}
}

// Append appends the encoding of m to b.
func (m *Metric) Append(b []byte) []byte {
	holdsSeries := byte(0)
	if m.HoldsSeries {
		holdsSeries = 1
	}

	b = binread.AppendBytes(b, m.Row.Append(nil))
	b = appendRange(append(b, holdsSeries), m.Nodes)
	b = m.append(b, m.Row.First)
	b = appendLiveSpans(b, m.LiveSpans, m.Live.From)
	b = appendSpan(b, m.Gaps, m.Row.First)

	b = binread.AppendBytes(b, m.Layout.Value)
	if len(m.Layout.Value) == 0 {
		return b
	}
	return binary.AppendVarint(b, m.Layout.ChangedMs)
}

// ParseMetric is the inverse of Metric.Append. The result does not alias b.
func ParseMetric(b []byte) (*Metric, error) {
	m := new(Metric)
	return m, decodeAll(b, m.read)
}

func readMetricRow(r *binread.Reader) rows.MetricRow {
	row, err := rows.ParseMetricRow(r.Bytes("record", len(r.Rest)))
	if err != nil {
		r.Fail("%w", err)
	}
	return row
}

func (m *Metric) read(r *binread.Reader) {
	m.Row = readMetricRow(r)
	m.HoldsSeries = r.Number("holds series", 1) == 1
	m.Nodes = readRange(r, "nodes")
	if m.HoldsSeries && (m.Row.Nodes != 1 || m.Nodes != RangeOf(m.Nodes.From)) {
		r.Fail("the record holds one series, but counts %d", m.Row.Nodes)
	}

	m.Liveness = readLiveness(r, m.Row.First)
	m.LiveSpans = readLiveSpans(r, m.Live.From)
	m.Gaps = readSpan(r, "gaps", m.Row.First)
	if value := r.Bytes("layout", marks.MaxValueBytes); len(value) > 0 {
		m.Layout = marks.Stored{Value: bytes.Clone(value), ChangedMs: r.Varint("change of the layout")}
	}
}

func metricKey(number uint32) rows.Key { return rows.Key{Metric: number} }

// Metric returns the record of a metric, or nil if the metric is not archived.
func (a Archive) Metric(number uint32) (*Metric, error) {
	m := new(Metric)
	if found, err := a.read(rows.TableArchivedMetrics, metricKey(number), m.read); !found {
		return nil, err
	}
	return m, nil
}

// MetricRow returns the field Row of a metric that must be archived. It neither decodes nor checks the other fields.
func (a Archive) MetricRow(number uint32) (rows.MetricRow, error) {
	value, err := a.Rows.Blocks(rows.TableArchivedMetrics).GetRequired(metricKey(number))
	r := binread.Reader{Rest: value, Err: err}
	row := readMetricRow(&r)
	if r.Err != nil {
		return rows.MetricRow{}, a.damaged(rows.TableArchivedMetrics, metricKey(number), r.Err)
	}
	return row, nil
}

// PutMetric stores the record of a metric. Use it alone only for a change that leaves the metric's Entry
// the same.
func (a Archive) PutMetric(number uint32, m *Metric) {
	a.Rows.Blocks(rows.TableArchivedMetrics).Put(metricKey(number), m.Append(nil))
}

// Liveness returns the stored bounds of a resident metric. They cover its rows in the archived node
// groups, and are empty if it has none.
func (a Archive) Liveness(metric uint32) (l Liveness, err error) {
	_, err = a.read(tableCatalogue, rows.Key{Start: sectionLiveness, Metric: metric}, func(r *binread.Reader) { l = readLiveness(r, 0) })
	return l, err
}

// PutLiveness stores the bounds of a resident metric.
func (a Archive) PutLiveness(metric uint32, l Liveness) {
	table := a.Rows.Blocks(tableCatalogue)
	key := rows.Key{Start: sectionLiveness, Metric: metric}
	if l == (Liveness{}) {
		table.Delete(key)
	} else {
		table.Put(key, l.append(nil, 0))
	}
}
