package rows

import (
	"fmt"
	"iter"
	"math"
)

// Series is the table with the statistics of every series, such as its number of values. A table
// never mixes different values of Key.Start in one bbolt value. Series stores the metric number in
// that field, so a metric's series can be read or dropped without touching other metrics.
type Series struct {
	table     *Table
	nodeCount uint32 // number of nodes in the catalogue
}

// SeriesKey names a series: one metric of one node.
type SeriesKey struct{ Metric, Node uint32 }

func (k SeriesKey) key() Key { return Key{Start: int64(k.Metric), Node: k.Node} }

// SeriesRow is a series with its counters.
type SeriesRow struct {
	SeriesKey
	Counters
}

// Parse decodes a record of the table.
func (s Series) Parse(r Record) (SeriesRow, error) {
	row := SeriesRow{SeriesKey: SeriesKey{Metric: uint32(r.Start), Node: r.Node}}
	if row.key() != r.Key || r.Node >= s.nodeCount {
		return row, fmt.Errorf("invalid series key: node %d, with %d nodes in the catalogue", r.Node, s.nodeCount)
	}
	var err error
	row.Counters, err = ParseCounters(r.Value)
	return row, err
}

// Get returns the counters of a series. Their Count is 0 if the series does not exist.
func (s Series) Get(k SeriesKey) (Counters, error) {
	value, err := s.table.Get(k.key())
	if value == nil {
		return Counters{}, err
	}
	return ParseCounters(value)
}

// Of yields the series of a metric in order of node number. It stops after an error.
func (s Series) Of(metric uint32) iter.Seq2[SeriesRow, error] {
	return s.From(SeriesKey{Metric: metric})
}

// From is like Of, but skips the nodes below first.Node.
func (s Series) From(first SeriesKey) iter.Seq2[SeriesRow, error] {
	return func(yield func(SeriesRow, error) bool) {
		for r, err := range s.table.Records(first.key(), int64(first.Metric)+1) {
			row := SeriesRow{SeriesKey: SeriesKey{Metric: uint32(r.Start), Node: r.Node}}
			if err == nil {
				row, err = s.Parse(r)
			}
			if !yield(row, err) || err != nil {
				return
			}
		}
	}
}

// Put stores the counters of a series. It reports errors in Writer.Err.
func (s Series) Put(k SeriesKey, c Counters) {
	var buf [40]byte
	s.table.Put(k.key(), c.Append(buf[:0]))
}

// Delete removes the counters of a series.
func (s Series) Delete(k SeriesKey) { s.table.Delete(k.key()) }

// Drop removes all series of a metric, even if they are corrupt.
func (s Series) Drop(metric uint32) { s.table.Drop(int64(metric), int64(metric)+1, math.MaxInt) }
