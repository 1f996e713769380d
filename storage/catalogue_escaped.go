package storage

import (
	"regexp"
	"slices"
	"strings"
)

// escapedRune matches the form in which ingestion stores a character of a name that is not ASCII.
var escapedRune = regexp.MustCompile(`_u([a-f][0-9a-f]|[1-9a-f][0-9a-f]{2,4})_`)

// indexEscapedNames adds the name and the label names of a new metric to c.escapedNames.
func (c *catalogue) indexEscapedNames(m *metric) {
	if !escapedRune.MatchString(m.name) {
		return
	}
	add := func(name string) {
		if old := escapedRune.ReplaceAllString(name, "_"); old != name && !slices.Contains(c.escapedNames[old], name) {
			c.escapedNames[old] = append(c.escapedNames[old], strings.Clone(name))
		}
	}
	add(m.nameWithLabels().Name())
	for _, l := range selectableLabels(m.nameWithLabels()) {
		add(l.Name)
	}
}

// EscapedNames returns the metric and label names that become old if each escaped character, such as
// _uf6_, is replaced by _. It includes deleted and hidden names, so confirm them with a listing.
func (db *DB) EscapedNames(old string) []string {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return slices.Clone(db.catalogue.escapedNames[old])
}
