package archive

import (
	"maps"
	"slices"
	"strings"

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

// EscapedNames returns the metric and label names with escaped characters that were stored, in no order.
func (a Archive) EscapedNames() (names []string, err error) {
	_, err = a.read(tableCatalogue, rows.Key{Start: sectionEscapedNames}, func(r *binread.Reader) { names = readStrings(r, "names") })
	return names, err
}

// AddEscapedNames adds to the result of EscapedNames.
func (a Archive) AddEscapedNames(added map[string]bool) error {
	stored, err := a.EscapedNames()
	if err != nil {
		return err
	}

	all := slices.AppendSeq(slices.Clone(stored), maps.Keys(added))
	slices.Sort(all)
	if all = slices.Compact(all); len(all) > len(stored) {
		a.Rows.Blocks(tableCatalogue).Put(rows.Key{Start: sectionEscapedNames}, appendStrings(nil, all))
	}
	return nil
}

// PruneEscapedNames removes the names that no family has any more from the result of EscapedNames.
func (a Archive) PruneEscapedNames() error {
	names, err := a.EscapedNames()
	if len(names) == 0 || err != nil {
		return err
	}
	families, err := a.Families(window.MaxTime, window.MinTime)
	if err != nil {
		return err
	}

	isUsed := make(map[string]bool)
	for _, f := range families {
		isUsed[strings.TrimPrefix(f.Name, rows.ShadowMark)] = true
		for _, label := range f.Labels {
			isUsed[label] = true
			isUsed[strings.TrimPrefix(label, window.ResourcePrefix)] = true
		}
	}

	names = slices.DeleteFunc(names, func(name string) bool { return !isUsed[name] })
	a.Rows.Blocks(tableCatalogue).Put(rows.Key{Start: sectionEscapedNames}, appendStrings(nil, names))
	return nil
}
