package api

import (
	"math"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// NodesToProto converts node names or patterns to the request fields "nodes" and "node_syntax". It
// sends literal names as escaped patterns, which select the same nodes.
func NodesToProto(syntax window.NodeSyntax, texts []string) (nodes []string, nodeSyntax *string) {
	if syntax == window.AutoNodes {
		return texts, nil
	}
	name := syntax.String()
	if syntax == window.LiteralNodes {
		name = window.PatternNodes.String()
	}
	return syntax.Patterns(texts, nil), &name
}

// NodeMatchesToProto converts node matches. It returns nil for an empty list, so that JSON omits
// the field. A repeated field would appear as [] instead.
func NodeMatchesToProto(matches []window.NodeMatch) *dmtv1.NodeMatches {
	if len(matches) == 0 {
		return nil
	}
	list := new(dmtv1.NodeMatches)
	for _, m := range matches {
		one := &dmtv1.NodeMatch{Text: m.Text, Pattern: m.Pattern, Exclude: m.Exclude, Count: int32(min(m.Count, math.MaxInt32)), Names: m.Names}
		if m.AlsoName {
			one.AlsoName = new(true)
		}
		list.List = append(list.List, one)
	}
	return list
}

// NodeMatchesFromProto is the inverse of NodeMatchesToProto.
func NodeMatchesFromProto(list *dmtv1.NodeMatches) (matches []window.NodeMatch) {
	for _, m := range list.GetList() {
		matches = append(matches, window.NodeMatch{
			Text: m.GetText(), Pattern: m.GetPattern(), Exclude: m.GetExclude(), Count: int(m.GetCount()), Names: m.GetNames(),
			AlsoName: m.GetAlsoName(),
		})
	}
	return matches
}
