package rejection

import (
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxDeletes bounds the deletes that a Table remembers. Beyond it, ForgetDeleted takes every name and node for
// deleted, and so drops more rows. A larger value holds the table's lock for longer.
const maxDeletes = 256

// pastDelete holds the name and nodes of a delete, without its labels and time.
type pastDelete struct {
	name  string // empty for any name
	nodes window.NodeMatcher
}

// RecordDelete remembers a delete for ForgetDeleted. A selector that is invalid, such as an empty one, stands for
// unknown deletes.
func (t *Table) RecordDelete(selector string, nodePatterns []string) {
	sel, selectorErr := window.ParseSelector(selector)
	nodes, nodesErr := window.CompileNodes(nodePatterns)

	t.mu.Lock()
	defer t.mu.Unlock()
	if selectorErr != nil || nodesErr != nil || len(t.deletes) == maxDeletes {
		t.deletes = []pastDelete{{}}
		return
	}
	t.deletes = append(t.deletes, pastDelete{RowName(sel.Name()), nodes})
}

// isNameDeleted reports whether a delete may have selected the name. The caller holds t.mu.
func (t *Table) isNameDeleted(name string) bool {
	return name != "" && slices.ContainsFunc(t.deletes, func(d pastDelete) bool { return d.name == "" || d.name == name })
}

// isNodeDeleted reports whether a delete has named the node, or selected it in the row's name. The caller holds t.mu.
func (t *Table) isNodeDeleted(name, node string) bool {
	return node != "" && slices.ContainsFunc(t.deletes, func(d pastDelete) bool {
		mayHaveName := d.name == "" || name == "" || d.name == name
		return d.nodes.Match(node) && (mayHaveName || !d.nodes.All())
	})
}

// DeletedNames returns the names that have rows, and that a delete may have selected.
func (t *Table) DeletedNames() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(t.rowsByName)), func(name string) bool { return !t.isNameDeleted(name) })
}

// ForgetDeleted removes the text that a delete may have selected, and does nothing if there was no delete. It drops the
// rows of emptyNames, which are the DeletedNames without values. All other losses stay, because queries warn of them.
func (t *Table) ForgetDeleted(emptyNames []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.deletes) == 0 {
		return
	}

	for _, name := range emptyNames {
		for _, r := range t.rowsByName[name] {
			t.classOf(r.reason).freeRows++
		}
		delete(t.rowsByName, name)
	}

	// The next batch of a node restores its row.
	maps.DeleteFunc(t.clockRows, func(key clockKey, _ *row) bool {
		return t.isNameDeleted(key.name) || t.isNodeDeleted(key.name, key.node)
	})

	for name := range t.rowsByName {
		isOfDeletedNode := func(r *row) bool { return t.isNodeDeleted(name, r.node) }
		for t.moveOldestNodeRow(name, 1, isOfDeletedNode) {
		}

		// An example or an error can quote any label set, also under another name or none.
		for _, r := range t.rowsByName[name] {
			r.example = outcome.Point{Node: r.node, At: r.example.At}
			r.previousExample = outcome.Point{Node: r.node, At: r.previousExample.At}
			if r.reason.Kind == outcome.Rejected {
				r.reason.Remedy = ""
			}

			maps.DeleteFunc(r.parts, func(node string, _ *part) bool { return t.isNodeDeleted(name, node) })
			for _, p := range r.parts {
				p.example.Metric = ""
			}
		}
	}
}
