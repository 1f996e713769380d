package querycmd

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
)

// NodeFlags declares --node and --node-syntax.
func NodeFlags(cmd *cobra.Command, nodes *[]string, syntax *string) {
	cmd.Flags().StringArrayVar(nodes, "node", nil, "select nodes by name or `glob`; may be repeated")
	cli.ChoiceVar(cmd, syntax, "node-syntax", "treat node arguments as names or globs; auto prefers an existing name without * or ?",
		window.AutoNodes.String(), window.LiteralNodes.String(), window.PatternNodes.String())
}

// NoteMatches tells the user which nodes each node argument matched, and warns if an argument
// matched none. Each line quotes the argument with its flag, which is either the given flag or
// --exclude.
func NoteMatches(to io.Writer, flag string, matches []window.NodeMatch) {
	for _, m := range matches {
		given := shell.Join(flag, m.Text)
		if m.Exclude {
			given = shell.Join("--exclude", m.Text)
		}
		switch {
		case m.Count == 0 && m.Pattern:
			cli.Notef(to, "warning: %s was read as a pattern and matches no node of this metric", given)
		case m.Count == 0:
			cli.Notef(to, "warning: %s matches no node of this metric", given)
		default:
			cli.Notef(to, "%s was read as a pattern and matches %s: %s", given, cli.Count(uint64(m.Count), "node"), MatchedNames(m))
		}
		if m.AlsoName {
			cli.Notef(to, "warning: a node is named %s; to select only that node, add --node-syntax literal", shell.Quote(m.Text))
		}
	}
}

// MatchedNames formats the names of the matched nodes, as in "web-1 web-2 and 7 more".
func MatchedNames(m window.NodeMatch) string {
	names := shell.Join(m.Names...)
	if rest := m.Count - len(m.Names); rest > 0 {
		names += fmt.Sprintf(" and %d more", rest)
	}
	return names
}

// WarnUnmatched writes one line for each --node and --exclude of a query that matches no node.
func WarnUnmatched(to io.Writer, unmatched []window.NodeMatch) { NoteMatches(to, "--node", unmatched) }
