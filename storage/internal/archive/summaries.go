package archive

import (
	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Open derives some facts from the resident metrics. The records in this file add those of the archived
// ones.

// TotalSummary describes the metrics that a total includes. The encoding is:
//
//	uvarint length . First . span Values . uvarint labels . per label: uvarint length . name
type TotalSummary struct {
	First   window.Metric // any one of the metrics; empty if there are none
	Values  window.Span   // encloses their values
	Varying []string      // the labels whose value differs among them
}

func (s *TotalSummary) read(r *binread.Reader) {
	s.First = window.Metric(r.Bytes("first metric", maxNameBytes))
	s.Values = readSpan(r, "values", 0)
	s.Varying = readStrings(r, "varying labels")
}

// TotalSummary returns a summary that covers at least the archived metrics of a total.
func (a Archive) TotalSummary(total uint32) (s TotalSummary, err error) {
	_, err = a.read(tableCatalogue, rows.Key{Start: sectionTotals, Metric: total}, s.read)
	return s, err
}

// PutTotalSummary stores the summary of a total.
func (a Archive) PutTotalSummary(total uint32, s TotalSummary) {
	table := a.Rows.Blocks(tableCatalogue)
	key := rows.Key{Start: sectionTotals, Metric: total}
	if s.First == "" {
		table.Delete(key)
		return
	}

	value := binread.AppendBytes(nil, s.First)
	value = appendSpan(value, s.Values, 0)
	table.Put(key, appendStrings(value, s.Varying))
}

// DeleteEscapedNames deletes the record in which releases up to 0.11.0 list the metric and label names that have
// escaped characters. Nothing reads it, but it would keep an erased name in the file.
func (a Archive) DeleteEscapedNames() {
	a.Rows.Blocks(tableCatalogue).Delete(rows.Key{Start: sectionEscapedNames})
}
