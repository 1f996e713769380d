package storage

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// eachDeleteRow visits the stored records whose key has a prefix, in descending order of their keys.
func eachDeleteRow(tx *bbolt.Tx, s *state, prefix []byte, visit func(*deleteRecord) error) error {
	if s.deleteRowCount == 0 {
		return nil
	}
	table := tx.Bucket([]byte(rows.TableDeletes))
	if table == nil {
		return newDamagedError(rows.TableDeletes, "all", rows.ErrNoTable)
	}

	cursor := table.Cursor()
	key, _ := cursor.Seek(slices.Concat(prefix, bytes.Repeat([]byte{0xff}, deleteKeyBytes)))
	previous := cursor.Prev
	if key == nil {
		previous = cursor.Last
	}

	for key, value := previous(); key != nil && bytes.HasPrefix(key, prefix); key, value = cursor.Prev() {
		var r deleteRecord
		payload, err := rows.VerifyChecksum(rows.TableDeletes, key, value)
		if err == nil {
			r, err = parseDeleteRecord(key, payload)
		}
		if err != nil {
			return newDamagedError(rows.TableDeletes, "key "+rows.KeyText(key), err)
		}
		if err := visit(&r); err != nil {
			return err
		}
	}
	return nil
}

// deleteRange selects the records of a metric name, or all if it is the zero value.
type deleteRange struct {
	name string
	// hasStoredSpan, if set, allows a reader to skip the records that have none, or those that have one. It visits the
	// others newest first.
	hasStoredSpan *bool
}

func (v *view) eachDelete(ctx context.Context, of deleteRange, visit func(*deleteRecord) error) error {
	var prefix []byte
	if of.name != "" {
		prefix = binary.BigEndian.AppendUint64(nil, erasure.Hash(of.name))
		if of.hasStoredSpan != nil {
			prefix = append(prefix, 0)
			if *of.hasStoredSpan {
				prefix[8] = 1
			}
		}
	}

	for _, r := range slices.Backward(slices.Concat(v.heads[0].deletes, v.heads[1].deletes)) {
		if bytes.HasPrefix(r.key(), prefix) {
			if err := visit(&r); err != nil {
				return err
			}
		}
	}

	old := v.snapshotState.oldDeletes
	for i, d := range slices.Backward(old) {
		if of.name == "" || erasure.StandsFor(window.Metric(d.Metric).Name(), of.name) {
			if err := visit(new(old.record(i))); err != nil {
				return err
			}
		}
	}
	return eachDeleteRow(v.tx, &v.fileState, prefix, func(r *deleteRecord) error { return cmp.Or(visit(r), v.checkAborted(ctx)) })
}

// DeleteFilter collects the recorded deletes that may select a series of a reader, and reveals their texts. For a series
// whose texts are all in the dictionary, the result is as good as the original deletes.
type DeleteFilter struct {
	Texts erasure.Dictionary
	// IgnoresOtherLabels means that a series meets any condition on a label whose name is not in Texts.
	IgnoresOtherLabels bool

	deletes []RevealedDelete // still hidden
}

// Add takes a delete in the form of Deletion.Hide. It drops most of those that the reader does not need.
func (f *DeleteFilter) Add(d Deletion) { f.AddNumbered(d, 0) }

// AddNumbered is Add for a reader that needs the serial of each delete.
func (f *DeleteFilter) AddNumbered(d Deletion, serial int64) {
	for label, value := range erasure.RequiredValues(d.Metric) {
		if f.Texts.Lacks(value) && !(f.IgnoresOtherLabels && f.Texts.Lacks(label)) {
			return
		}
	}
	if dropNodes(&d, f.Texts.Lacks) {
		f.deletes = append(f.deletes, RevealedDelete{Deletion: d, Serial: serial})
	}
}

// dropNodes removes the patterns that match no node of the reader. It returns false if the delete then selects no node.
func dropNodes(d *Deletion, matchesNone func(pattern string) bool) bool {
	hasAllNodes := len(d.Nodes) == 0
	d.Nodes = slices.DeleteFunc(slices.Clone(d.Nodes), matchesNone)
	return hasAllNodes || len(d.Nodes) > 0
}

// RevealedDelete is a delete in which only the selector may still have tokens and hidden words.
type RevealedDelete struct {
	Deletion
	// Needs are met by the label values of each selected metric of the reader.
	Needs []erasure.Need
	// Serial is that of DeleteFilter.AddNumbered.
	Serial int64
}

// Reveal returns the deletes in the order of Add.
func (f *DeleteFilter) Reveal() (revealed []RevealedDelete) {
	var words erasure.Words
	for _, d := range f.deletes {
		words = append(append(words, d.MetricWords...), d.NodeWords...)
	}
	found := words.Find(f.Texts)

	for _, d := range f.deletes {
		d.Deletion = d.replaceTexts(f.Texts.Reveal)
		for _, c := range parseSelector(window.Metric(d.Metric)).Open().Conditions() {
			if need, ok := d.MetricWords.NeedOf(c, found); ok && !(f.IgnoresOtherLabels && erasure.HasToken(c.Label())) {
				d.Needs = append(d.Needs, need)
			}
		}
		lacksWord := slices.ContainsFunc(d.Needs, func(n erasure.Need) bool { return n.Len() == 0 })

		d.Metric, d.MetricWords = d.MetricWords.RevealInSelector(d.Metric, found)
		d.Nodes, d.NodeWords = d.NodeWords.RevealInNodes(d.Nodes, found)
		if dropNodes(&d.Deletion, d.NodeWords.OccurIn) && !lacksWord {
			d.NodeWords = nil
			revealed = append(revealed, d)
		}
	}
	return revealed
}

// mergedDeletes holds the deletes that have one selector and one list of nodes. A scheduled job may have made thousands.
type mergedDeletes struct {
	selector string
	needs    []erasure.Need // see RevealedDelete
	nodes    window.NodeMatcher
	spans    spanset.Set
	end      int64 // the latest of any, even if its span is empty
}

// revealMerged is Reveal for a reader that needs only the deleted time of each series.
func (f *DeleteFilter) revealMerged() (merged []*mergedDeletes) {
	deletes := f.Reveal()
	slices.SortFunc(deletes, func(a, b RevealedDelete) int {
		return cmp.Or(strings.Compare(a.Metric, b.Metric), slices.Compare(a.Nodes, b.Nodes), cmp.Compare(a.Span.From, b.Span.From))
	})

	for i, d := range deletes {
		if i == 0 || d.Metric != deletes[i-1].Metric || !slices.Equal(d.Nodes, deletes[i-1].Nodes) {
			nodes, _ := window.CompileNodes(d.Nodes) // Check has validated the patterns
			merged = append(merged, &mergedDeletes{selector: d.Metric, needs: d.Needs, nodes: nodes, end: d.Span.To})
		}
		m := merged[len(merged)-1]
		m.spans = spanset.Add(m.spans, d.Span)
		m.end = max(m.end, d.Span.To)
	}
	return merged
}
