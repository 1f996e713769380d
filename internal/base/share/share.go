// Package share counts how much of each cardinality limit the metric names use. It also sums the
// names by their prefixes, which usually stand for a team or a library.
//
// The counts exist only in memory. Replicated state does not depend on them.
package share

import (
	"cmp"
	"iter"
	"strings"

	"github.com/distributed-median-tracker/dmt/window"
)

// Kind is a kind of item that a limit counts.
type Kind int

// An item is live if the census counts it, and open if it has not ended, with or without values. A
// node belongs to the name of its first series.
const (
	LiveMetrics Kind = iota
	LiveNodes
	LiveSeries
	OpenMetrics
	OpenNodes
	OpenSeries
	Streams
	numKinds
)

// MaxPrefixes is how many prefixes of a name are counted. A larger value tells teams apart behind
// a longer common prefix, and takes more memory for each name.
const MaxPrefixes = 4

// Prefixes yields the first MaxPrefixes prefixes of a name, shortest first. A prefix ends after a
// separator or before a number: s3_get_seconds has s, s3_ and s3_get_.
func Prefixes(name string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		depth := 0
		for end := 1; end < len(name) && depth < MaxPrefixes; end++ {
			beginsNumber := isDigit(name[end]) && !isDigit(name[end-1])
			if !beginsNumber && !isSeparator(name[end-1]) {
				continue
			}

			if !yield(depth, name[:end]) {
				return
			}
			depth++
		}
	}
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

func isSeparator(c byte) bool { return c == '_' || c == ':' }

// Pattern returns a glob that matches the names with a prefix.
func Pattern(prefix string) string {
	if isSeparator(prefix[len(prefix)-1]) {
		return prefix + "*"
	}
	return prefix + "[0-9]*"
}

// Source is the origin of an item: the node of a metric or series, or the sender of a stream.
type Source struct {
	Node   string
	Sender uint64
}

// Sizes holds the number of items of one kind in each group that a new item would join.
type Sizes struct {
	Name     int
	Prefixes [MaxPrefixes]int
	Source   int
}

// Plus returns the sum of two Sizes.
func (s Sizes) Plus(o Sizes) Sizes {
	s.Name += o.Name
	s.Source += o.Source
	for i, n := range o.Prefixes {
		s.Prefixes[i] += n
	}
	return s
}

// Max returns the larger of two Sizes for each group.
func (s Sizes) Max(o Sizes) Sizes {
	s.Name = max(s.Name, o.Name)
	s.Source = max(s.Source, o.Source)
	for i, n := range o.Prefixes {
		s.Prefixes[i] = max(s.Prefixes[i], n)
	}
	return s
}

// Largest describes the main user of a limit.
type Largest struct {
	// Prefix is the longest prefix with more than half of all items, or empty.
	Prefix     string
	PrefixSize int
	// Names is the number of names that begin with Prefix and have items. Each item whose name was
	// not recorded counts as one more.
	Names int
	// Name is the name with the most items among those that begin with Prefix. It is empty if
	// there are no items.
	Name     string
	NameSize int
}

// Index gives access to the shares of a member's state. It is safe for concurrent use.
type Index interface {
	// Sizes returns the sizes of a name, of its prefixes and of a source. The size of a node is the
	// number of its open series.
	Sizes(k Kind, name string, source Source) Sizes
	// Largest returns the main user of a limit. Of the streams, it considers only the live ones.
	Largest(k Kind) Largest
	// NameStreams records the metric name of each stream that has a checkpoint. Checkpoints hold no
	// name, so a stream counts for its name only from this call on.
	NameStreams(namesByKey iter.Seq2[[16]byte, string])
	// OpenMetrics returns the metrics that have an open series, and a name that match accepts.
	OpenMetrics(match func(name string) bool) []window.Metric
	// OpenSeries returns at most limit open series of a metric.
	OpenSeries(m window.Metric, limit int) []Series
}

// Series is an open series of some metric.
type Series struct {
	Node string
	Last int64 // start of the base bucket with the newest value or liveness report, in Unix seconds
}

// ID identifies a name in a Tree for as long as the name has items. It is never 0.
type ID uint32

// Tree counts items by name and by prefix. The zero value is empty. It is not safe for concurrent
// use.
type Tree struct {
	groups []group // indexed by ID; the first is the root, which counts all items
	ids    map[groupKey]ID
	free   []ID
}

type groupKey struct {
	text     string
	isPrefix bool
}

// group is a name or a prefix. It exists while it has items.
type group struct {
	groupKey
	parent ID // the longest shorter prefix
	sizes  [numKinds]int32
}

// Add counts one more item for a name.
func (t *Tree) Add(k Kind, name string) ID {
	id := t.Find(name)
	if id == 0 {
		id = t.insertName(strings.Clone(name))
	}
	return t.addTo(k, id)
}

// AddBounded is like Add while the tree has fewer than maxGroups names and prefixes. From then on, the
// item of a new name counts only for the prefixes that the tree already has.
func (t *Tree) AddBounded(k Kind, name string, maxGroups int) ID {
	if len(t.ids) < maxGroups || t.Find(name) != 0 {
		return t.Add(k, name)
	}

	noPrefix := groupKey{isPrefix: true}
	longest := t.ids[noPrefix]
	for _, prefix := range Prefixes(name) {
		longest = cmp.Or(t.ids[groupKey{prefix, true}], longest)
	}
	if longest == 0 {
		longest = t.insertGroup(noPrefix, 0)
	}
	return t.addTo(k, longest)
}

func (t *Tree) addTo(k Kind, id ID) ID {
	t.groups[0].sizes[k]++
	for g := id; g != 0; g = t.groups[g].parent {
		t.groups[g].sizes[k]++
	}
	return id
}

// Remove undoes the addition of one item.
func (t *Tree) Remove(k Kind, id ID) {
	t.groups[0].sizes[k]--
	for id != 0 {
		g := &t.groups[id]
		parent := g.parent

		g.sizes[k]--
		if g.sizes == [numKinds]int32{} {
			delete(t.ids, g.groupKey)
			*g = group{}
			t.free = append(t.free, id)
		}
		id = parent
	}
}

// Find returns the ID of a name, or 0 if it has no items.
func (t *Tree) Find(name string) ID { return t.ids[groupKey{text: name}] }

// Name is the inverse of Find. It returns "" for 0, and if AddBounded has not recorded the name.
func (t *Tree) Name(id ID) string {
	if id == 0 || t.groups[id].isPrefix {
		return ""
	}
	return t.groups[id].text
}

// Size returns the number of items of the name with an ID, which may be 0.
func (t *Tree) Size(k Kind, id ID) int {
	if id == 0 {
		return 0
	}
	return int(t.groups[id].sizes[k])
}

// Total returns the number of items of all names.
func (t *Tree) Total(k Kind) int {
	if t.groups == nil {
		return 0
	}
	return int(t.groups[0].sizes[k])
}

func (t *Tree) insertName(name string) ID {
	if t.groups == nil {
		t.groups = make([]group, 1)
		t.ids = make(map[groupKey]ID)
	}

	var parent ID
	for _, prefix := range Prefixes(name) {
		key := groupKey{prefix, true}
		id := t.ids[key]
		if id == 0 {
			id = t.insertGroup(key, parent)
		}
		parent = id
	}
	return t.insertGroup(groupKey{text: name}, parent)
}

func (t *Tree) insertGroup(key groupKey, parent ID) ID {
	id := ID(len(t.groups))
	if last := len(t.free) - 1; last >= 0 {
		id = t.free[last]
		t.free = t.free[:last]
	} else {
		t.groups = append(t.groups, group{})
	}

	t.groups[id] = group{groupKey: key, parent: parent}
	t.ids[key] = id
	return id
}

// Sizes returns the sizes of a name and of its prefixes.
func (t *Tree) Sizes(k Kind, name string) Sizes {
	s := Sizes{Name: t.Size(k, t.Find(name))}
	for depth, prefix := range Prefixes(name) {
		s.Prefixes[depth] = t.Size(k, t.ids[groupKey{prefix, true}])
	}
	return s
}

// Largest returns the main user of a limit. Of two equal names, it returns the first in sort order.
func (t *Tree) Largest(k Kind) Largest {
	return t.findLargest(func(id ID) int { return int(t.groups[id].sizes[k]) })
}

// LargestAmong is like Largest for some of the items. Their counts are indexed by the ID that Add or
// AddBounded has returned.
func (t *Tree) LargestAmong(counts []int32) Largest {
	counts = counts[:min(len(counts), len(t.groups))]
	sizes := make([]int32, len(t.groups))
	for id, n := range counts {
		sizes[0] += n
		for g := ID(id); g != 0; g = t.groups[g].parent {
			sizes[g] += n
		}
	}

	l := t.findLargest(func(id ID) int { return int(sizes[id]) })
	for id, n := range counts {
		if g := &t.groups[id]; g.isPrefix && strings.HasPrefix(g.text, l.Prefix) {
			l.Names += int(n)
		}
	}
	return l
}

func (t *Tree) findLargest(sizeOf func(ID) int) Largest {
	var l Largest
	for i := range t.groups {
		g := &t.groups[i]
		size := sizeOf(ID(i))
		if g.isPrefix && 2*size > sizeOf(0) && len(g.text) > len(l.Prefix) {
			l.Prefix, l.PrefixSize = g.text, size
		}
	}

	for i := range t.groups {
		g := &t.groups[i]
		size := sizeOf(ID(i))
		if size == 0 || g.isPrefix || g.text == "" || !strings.HasPrefix(g.text, l.Prefix) {
			continue
		}

		l.Names++
		if size > l.NameSize || size == l.NameSize && g.text < l.Name {
			l.Name, l.NameSize = g.text, size
		}
	}
	return l
}
