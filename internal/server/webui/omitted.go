package webui

import (
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/storage"
)

// omittedNames holds the metric names that the first page leaves out, because a delete, quarantine or release
// of them is in progress. Such a command can take minutes, and the page must show the alarms meanwhile.
type omittedNames []string

// collect is a storage.AwaitFunc with which a listing does not wait for such a name, but adds it to o.
func (o *omittedNames) collect(n storage.NameInRemoval) bool {
	if !o.has(n.Name) {
		*o = append(*o, n.Name)
	}
	return false
}

func (o omittedNames) has(name string) bool { return slices.Contains(o, name) }

// note returns a sentence without a full stop, or "" if nothing is omitted.
func (o omittedNames) note() string {
	if len(o) == 0 {
		return ""
	}
	return "this list omits " + strings.Join(slices.Sorted(slices.Values(o)), ", ") + " while a delete, quarantine or release is in progress"
}
