package storage

import (
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// An erased metric or node keeps its number, under a placeholder that no valid name equals. If its name returns, that
// gets a new number. See "Erasing names" in DESIGN.md.

// nodePlaceholderMark begins the ID of an erased node. window.CheckNode rejects it.
const nodePlaceholderMark = "\x00"

// totalPlaceholderMark begins the label values of a total whose metrics are erased, and the labels of such a set. It is
// not UTF-8.
const totalPlaceholderMark = "\xff"

func placeholder(mark string, number uint32) string {
	return mark + strconv.FormatUint(uint64(number), 10)
}

func isNodePlaceholder(id string) bool { return strings.HasPrefix(id, nodePlaceholderMark) }

// touchedNames holds the metrics and nodes that entries have written since the leader began a sweep. It is not
// replicated, and no entry's effect depends on it. The methods do nothing for a nil receiver.
type touchedNames struct{ metrics, nodes rows.NodeSet }

func (t *touchedNames) addMetric(number uint32) {
	if t != nil {
		t.metrics.Add(number)
	}
}

func (t *touchedNames) addNode(number uint32) {
	if t != nil {
		t.nodes.Add(number)
	}
}

// erasesNames reports whether the next entry is of KindErase and takes effect, which DB.applyErase then gives it.
func (sm *stateMachine) erasesNames(e *Entry) bool {
	if e.Kind != KindErase || e.Index <= sm.appliedState.index || sm.checkEntry(e) != nil {
		return false
	}

	// Another leader may have written to the names since the scan. And the steps of a command may still list them.
	return e.WriterTerm == e.Term && len(sm.appliedState.unfinishedRemovals) == 0
}

// HasTokens reports whether a recorded delete has tokens in place of erased names; see erasure.Dictionary.
func (d *Deletion) HasTokens() bool {
	return erasure.HasToken(d.Metric) || erasure.HasToken(d.Nodes...)
}

// ReplaceTexts returns a copy of d in which replace has been applied to each name, label value and node that d spells out.
func (d *Deletion) ReplaceTexts(replace func(string) string) Deletion {
	return Deletion{Metric: erasure.ReplaceInSelector(d.Metric, replace), Nodes: erasure.ReplaceInNodes(d.Nodes, replace), Span: d.Span}
}
