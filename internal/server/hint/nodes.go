package hint

import (
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// NodeCheck is the result of checking the node names and patterns of a query.
type NodeCheck struct {
	Unmatched []window.NodeMatch
	Warnings  []string
}

// CheckNodes checks the nodes and excluded nodes of q in a member's state or a backup. If the caller knows that q
// has results, passing true for hasData can avoid a search.
func CheckNodes(ctx context.Context, db *storage.DB, q window.Query, hasData bool) (NodeCheck, error) {
	searched := q
	if hasData && len(q.Nodes) == 1 { // the only pattern must have matched
		searched.Nodes = nil
	}
	unmatched, err := db.UnmatchedNodes(ctx, searched)
	if err != nil {
		return NodeCheck{}, err
	}

	patterns := db.NodePatterns(ctx, q.NodeSyntax, slices.Concat(q.Nodes, q.Exclude))
	return NewNodeCheck(q, patterns, unmatched), nil
}

// NewNodeCheck warns of each text in q that looks like a name, such as worker[1], but was read as a pattern.
// patterns holds q.Nodes and then q.Exclude as they were read, with the names escaped.
func NewNodeCheck(q window.Query, patterns []string, unmatched []window.NodeMatch) NodeCheck {
	check := NodeCheck{Unmatched: unmatched}
	if q.NodeSyntax != window.AutoNodes {
		return check
	}

	for i, text := range slices.Concat(q.Nodes, q.Exclude) {
		if !window.AmbiguousNode(text) || patterns[i] != text || isEscapedName(text) {
			continue
		}

		// An unmatched text has a warning of its own.
		if slices.ContainsFunc(unmatched, func(m window.NodeMatch) bool { return m.Text == text }) {
			continue
		}

		// Unlike a flag, an escaped name works in commands, in the API and on the page.
		warning := fmt.Sprintf("%s is not the name of a known node, so it was read as a pattern; for only that name, write %s",
			text, shell.Quote(window.EscapeNode(text)))
		if !slices.Contains(check.Warnings, warning) {
			check.Warnings = append(check.Warnings, warning)
		}
	}
	return check
}

// isEscapedName reports whether text is the usual way to write one name as a pattern, such as worker\[1].
func isEscapedName(text string) bool {
	matcher, err := window.CompileNodes([]string{text})
	ids, isExact := matcher.Exact()
	return err == nil && isExact && len(ids) == 1 && window.EscapeNode(ids[0]) == text
}
