package senders

import (
	"net"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/server/rejection"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// search is a parsed dmtv1.SendersRequest. The zero value finds all rows.
type search struct {
	// names holds the names that the text may stand for: as stored, without the suffix of a classic histogram, and as
	// spelt, which is how a rejected name is listed. It is empty if there is no text.
	names     []string
	histogram string              // the name without its suffix; empty if there is no suffix
	pattern   *window.NodeMatcher // of names; nil unless the text is a pattern

	textAsNode nodePattern
	node       nodePattern // empty for all nodes
}

// nodePattern is a node or a pattern of nodes.
type nodePattern struct {
	text    string
	matcher *window.NodeMatcher // nil unless the text is a valid pattern
}

func isPattern(text string) bool { return strings.ContainsAny(text, `*?[\`) }

// parseSearch returns a *window.InputError for an invalid pattern.
func parseSearch(req *dmtv1.SendersRequest) (s search, err error) {
	if s.node, err = parseNodePattern(req.GetNode()); err != nil {
		return search{}, window.InField(err, "node")
	}

	text := strings.TrimSpace(window.Metric(req.GetName()).Name())
	if text == "" {
		return s, nil
	}
	s.textAsNode, _ = parseNodePattern(req.GetName()) // labels can make it invalid, and it is then no node

	stored := storedName(text)
	s.names = []string{stored}
	if name := trimHistogramSuffix(stored); name != stored {
		s.histogram = name
		s.names = append(s.names, name)
	}
	s.names = append(s.names, text, window.Metric(req.GetName()).Name())

	if isPattern(text) {
		mapped := intake.MapPunctuation(text)
		pattern, err := window.CompileNodes([]string{text, mapped, trimHistogramSuffix(mapped)})
		if err != nil {
			return search{}, window.InField(err, "name")
		}
		s.pattern = &pattern
	}
	return s, nil
}

func parseNodePattern(text string) (nodePattern, error) {
	p := nodePattern{text: strings.TrimSpace(text)}
	if !isPattern(p.text) {
		return p, nil
	}

	matcher, err := window.CompileNodes([]string{p.text})
	if err == nil {
		p.matcher = &matcher
	}
	return p, err
}

// storedName maps a name as a write does. An invalid name stays as it is.
func storedName(name string) string {
	if m, err := intake.Metric(name, nil); err == nil {
		return m.Name()
	}
	return name
}

func trimHistogramSuffix(name string) string {
	if i := strings.LastIndexByte(name, '_'); i > 0 && slices.Contains([]string{"_bucket", "_count", "_sum"}, name[i:]) {
		return name[:i]
	}
	return name
}

// match also accepts the host in an instance such as web-1:9100, and in the client of a rejected request.
func (p nodePattern) match(node string) bool {
	_, client := rejection.SplitSource(node)
	for _, text := range []string{node, hostOf(node), client, hostOf(client)} {
		if text != "" && (text == p.text || p.matcher != nil && p.matcher.Match(text)) {
			return true
		}
	}
	return false
}

func hostOf(address string) string {
	if host, _, err := net.SplitHostPort(address); err == nil {
		return host
	}
	return strings.Trim(address, "[]")
}

// reduce returns the part of a row that matching nodes have caused, or nil. If the row does not list them, but has one
// as its example, it returns the whole row.
func (p nodePattern) reduce(r *dmtv1.SenderOutcome) *dmtv1.SenderOutcome {
	parts := slices.DeleteFunc(slices.Clone(r.GetNodes()), func(n *dmtv1.NodeOutcome) bool { return !p.match(n.GetNode()) })
	switch {
	case len(parts) > 0:
		return api.OutcomeOfNodes(r, parts...)
	case p.match(r.GetNode()):
		return r
	}
	return nil
}

// matchName reports whether the search selects the name of a row, or a name that a row without one may affect.
func (s search) matchName(r *dmtv1.SenderOutcome) bool {
	switch {
	case len(s.names) == 0, s.pattern != nil && s.pattern.All():
		return true
	case r.GetName() != "":
		isNamed := func(name string) bool { return rejection.RowName(name) == r.GetName() }
		return slices.ContainsFunc(s.names, isNamed) || s.pattern != nil && s.pattern.Match(r.GetName())
	case s.pattern != nil:
		// Two patterns overlap if one matches the text of the other.
		anyName := &dmtv1.SenderOutcome{AffectedNames: r.GetAffectedNames()}
		return slices.ContainsFunc(r.GetAffectedNames(), s.pattern.Match) || rejection.MayAffect(anyName, s.names[0])
	}
	return slices.ContainsFunc(s.names, func(name string) bool { return rejection.MayAffect(r, name) })
}

// split returns the rows that the search finds, and the other problems that may concern it because their names or nodes
// are unknown. It judges each row on its own, so members can apply it before their rows are merged. It does not modify
// its input.
func (s search) split(rows []*dmtv1.SenderOutcome) (found, unsearchable []*dmtv1.SenderOutcome) {
	for _, r := range rows {
		match := r
		if !s.matchName(r) {
			match = s.textAsNode.reduce(r)
		}
		if match != nil && s.node.text != "" {
			match = s.node.reduce(match)
		}

		if match != nil {
			found = append(found, match)
		} else if s.mayConcern(r) {
			// Only the key of such a row is needed.
			unsearchable = append(unsearchable, &dmtv1.SenderOutcome{
				Name: r.GetName(), Outcome: r.GetOutcome(), Reason: r.GetReason(), Effect: r.GetEffect(),
			})
		}
	}
	return found, unsearchable
}

// mayConcern reports whether a row that was not found is a problem that may have the name or the node of the search.
func (s search) mayConcern(r *dmtv1.SenderOutcome) bool {
	switch {
	case !api.IsProblem(r):
		return false
	case s.node.text == "":
		return r.GetName() == "" || api.HasUnlistedNodes(r)
	}
	return (r.GetName() == "" || s.matchName(r)) && api.HasUnlistedNodes(r)
}

// run returns the rows that the search finds, unmerged, and the number of unsearchable ones.
func (s search) run(rows []*dmtv1.SenderOutcome) (found []*dmtv1.SenderOutcome, unsearchableCount uint32) {
	found, unsearchable := s.split(rows)

	// A name such as queue_count may be a metric of its own.
	if s.histogram != "" && slices.ContainsFunc(found, func(r *dmtv1.SenderOutcome) bool { return r.GetName() == s.names[0] }) {
		found = slices.DeleteFunc(found, func(r *dmtv1.SenderOutcome) bool { return r.GetName() == s.histogram })
	}

	// If the text has turned out to be a name, it is no node. A pattern may match both.
	if slices.ContainsFunc(found, func(r *dmtv1.SenderOutcome) bool { return r.GetName() != "" && s.matchName(r) }) {
		if s.pattern == nil {
			found = slices.DeleteFunc(found, func(r *dmtv1.SenderOutcome) bool { return !s.matchName(r) })
		}
		unsearchable = slices.DeleteFunc(unsearchable, func(r *dmtv1.SenderOutcome) bool { return r.GetName() != "" && !s.matchName(r) })
	}
	return found, uint32(len(Merge(unsearchable)))
}

// CheckSearch returns a *window.InputError if a request has an invalid pattern.
func CheckSearch(req *dmtv1.SendersRequest) error {
	_, err := parseSearch(req)
	return err
}
