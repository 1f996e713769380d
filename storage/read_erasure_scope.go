package storage

import (
	"context"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// eraseScope describes the metrics and nodes that an entry erases.
type eraseScope struct {
	metrics       []*metric // sorted by number; resident, or loaded from the archive
	metricNumbers rows.NodeSet
	nodeNumbers   rows.NodeSet
	nodeIDs       []string // in the order of nodeNumbers

	families map[string]*erasedFamily // by name, for metrics and shadows alike
	// texts holds the erased nodes and label values, and the metric and label names that have gone with them.
	texts map[string]bool
}

func newEraseScope() eraseScope {
	return eraseScope{families: make(map[string]*erasedFamily), texts: make(map[string]bool)}
}

// hide returns the token of an erased text, and any other text unchanged.
func (e *eraseScope) hide(text string) string {
	if e.texts[text] {
		return erasure.Token(text)
	}
	return text
}

// erasedFamily describes the label sets that one name loses.
type erasedFamily struct {
	name      string
	labelSets map[window.Metric]bool

	isGone     bool            // the name has no other metric or shadow
	goneLabels map[string]bool // without the resource prefix
	goneUnits  map[string]bool
}

func (f *erasedFamily) isLabelGone(label string) bool {
	return f.goneLabels[strings.TrimPrefix(label, window.ResourcePrefix)]
}

// matchesErasedValue reports whether a condition has a regular expression that matches an erased label value.
func (f *erasedFamily) matchesErasedValue(c window.Condition) bool {
	if !c.Operator().IsRegexp() || c.Value() == "" {
		return false
	}

	for text := range f.labelSets {
		value := valueOrEmpty(selectableLabels(text), c.Label())
		if value != "" && c.Match(value) != c.Operator().IsNegated() {
			return true
		}
	}
	return false
}

// eachMetricExcept visits the metrics of a name, or its shadows, that are not skipped, until visit returns errFound.
func (v *view) eachMetricExcept(name string, skipped *rows.NodeSet, visit visitSets) error {
	r, err := v.readFamily(context.Background(), name, seesAllMetrics)
	if err != nil {
		return err
	}

	_, err = wasFound(r.each(anyTime, func(sets labelSets, positions *rows.NodeSet) error {
		v.catalogue.keepWhere(positions, func(p uint32) bool { return !skipped.Has(sets.numberAt(p)) })
		if positions.Count == 0 {
			return nil
		}
		return visit(sets, positions)
	}))
	return err
}
