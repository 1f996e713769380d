package intake

import (
	"errors"
	"fmt"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/window"
)

// ReasonIgnoredName is the outcome of a point whose name matches the IgnoreRules.
var ReasonIgnoredName = outcome.Reason{Kind: outcome.Ignored, Code: "ignored_metric",
	Remedy: "the name matches --ignore-metrics of dmt serve"}

// IgnoreRules select the metric names whose points are dropped on arrival. The zero value selects none.
type IgnoreRules struct {
	patterns *window.NodeMatcher
}

// ParseIgnoreRules compiles glob patterns for stored names, as in the metric limits of tokens. A pattern
// may also have the dots, dashes and slashes of a name as it is sent.
func ParseIgnoreRules(patterns []string) (IgnoreRules, error) {
	if len(patterns) == 0 {
		return IgnoreRules{}, nil
	}

	stored := make([]string, len(patterns))
	for i, p := range patterns {
		if strings.ContainsAny(p, `{}="`) {
			return IgnoreRules{}, fmt.Errorf("%.80q: a pattern matches names, not labels", p)
		}
		stored[i] = MapPunctuation(strings.TrimSpace(p))
	}

	m, err := window.CompileNodes(stored)
	if input, ok := errors.AsType[*window.InputError](err); ok {
		return IgnoreRules{}, errors.New(input.Message) // its field would speak of nodes
	}
	return IgnoreRules{&m}, err
}

// MapPunctuation replaces the usual punctuation in a pattern of names by _, except in a class of characters.
func MapPunctuation(pattern string) string {
	isInClass := false
	return strings.Map(func(r rune) rune {
		switch {
		case r == '[' || r == ']':
			isInClass = r == '['
		case !isInClass && strings.ContainsRune(".-/", r):
			return '_'
		}
		return r
	}, pattern)
}

// IsEmpty reports whether there are no rules.
func (r IgnoreRules) IsEmpty() bool { return r.patterns == nil }

// Match reports whether a name is ignored. The name may be spelled as it is sent or as it is stored.
func (r IgnoreRules) Match(name string) bool {
	if r.IsEmpty() {
		return false
	}

	var buffer [128]byte
	stored, _ := appendName(buffer[:0], name, true) // an invalid name is matched as far as it was mapped
	if string(stored) != name {
		name = string(stored)
	}
	return r.patterns.Match(name)
}
