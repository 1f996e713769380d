package storage

import (
	"slices"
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

// HasHashes reports whether a recorded delete has tokens in place of names, or hidden words.
func (d *Deletion) HasHashes() bool {
	return len(d.MetricWords)+len(d.NodeWords) > 0 || erasure.HasToken(d.Metric) || erasure.HasToken(d.Nodes...)
}

// Hide returns a copy of d that has a token for each name, label value and node, and no words in its patterns. It leaves
// the tokens that d has already. DeleteFilter undoes it.
func (d *Deletion) Hide() Deletion {
	return d.hideWith(func(text string) string {
		if _, isToken := erasure.ParseToken(text); isToken {
			return text
		}
		return erasure.Token(text)
	})
}

func (d *Deletion) hideWith(tokenOf func(string) string) Deletion {
	hidden := *d
	if len(d.MetricWords) == 0 {
		hidden.Metric, hidden.MetricWords = erasure.HideInSelector(d.Metric)
	}
	if len(d.NodeWords) == 0 {
		hidden.Nodes, hidden.NodeWords = erasure.HideInNodes(d.Nodes)
	}
	return hidden.replaceTexts(tokenOf)
}

func (d *Deletion) replaceTexts(replace func(string) string) Deletion {
	replaced := *d
	replaced.Metric = erasure.ReplaceInSelector(d.Metric, replace)
	replaced.Nodes = erasure.ReplaceInNodes(d.Nodes, replace)
	return replaced
}

// Equal reports whether two deletions are written alike.
func (d *Deletion) Equal(o Deletion) bool {
	return d.Metric == o.Metric && slices.Equal(d.Nodes, o.Nodes) && d.Span == o.Span &&
		slices.Equal(d.MetricWords, o.MetricWords) && slices.Equal(d.NodeWords, o.NodeWords)
}
