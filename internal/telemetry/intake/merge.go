package intake

import (
	"fmt"
	"path"
	"strings"
)

// MergeRules name the labels that are left out of the stored metric, for chosen metric names. The
// labels remain part of each stream's identity. Differences are therefore taken for each original
// series, and a change of the rules leaves all checkpoints valid.
type MergeRules []mergeRule

type mergeRule struct{ namePattern, label string }

// ParseMergeRules parses rules of the form NAME:LABEL. In NAME, * matches any text. Both parts may
// be spelled as they are sent or as they are stored.
func ParseMergeRules(texts []string) (MergeRules, error) {
	var rules MergeRules
	for _, text := range texts {
		i := strings.LastIndexByte(text, ':')
		name, given := strings.TrimSpace(text[:max(0, i)]), strings.TrimSpace(text[i+1:])
		label, ok := LabelName(given)
		if name == "" || !ok || strings.ContainsAny(name+given, `?[]{}()|+= `) || strings.Contains(given, "*") {
			return nil, fmt.Errorf("%.80q is not NAME:LABEL, as in http_*:path; give one rule for each label", text)
		}
		if label == "le" || label == "instance" || label == "__name__" {
			return nil, fmt.Errorf("%.80q: %s is not stored as a label, so it cannot be merged away", text, label)
		}
		// Map the pattern like a metric name. Mapping would replace *, so hide it meanwhile.
		const wildcard = ":_:"
		mapped, ok := appendName(nil, strings.ReplaceAll(name, "*", wildcard), true)
		if !ok {
			return nil, fmt.Errorf("%.80q: %w", text, ErrName)
		}
		rules = append(rules, mergeRule{strings.ReplaceAll(string(mapped), wildcard, "*"), label})
	}
	return rules, nil
}

// LabelsOf returns the stored names of the labels that are merged away for a metric name, which is
// spelled as it was sent.
func (rules MergeRules) LabelsOf(name string) (labels []string) {
	if len(rules) == 0 {
		return nil
	}
	mapped, _ := appendName(nil, name, true) // Metric rejects an invalid name
	for _, r := range rules {
		if matches, _ := path.Match(r.namePattern, string(mapped)); matches { // a mapped pattern is always valid
			labels = append(labels, r.label)
		}
	}
	return labels
}
