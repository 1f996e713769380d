package archive

import (
	"cmp"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Family describes the archived metrics of one name. Its record only grows, until names are erased. The encoding is:
//
//	uvarint length . Name . span Span . strings Labels . strings Units . span LowResolution, unless empty
type Family struct {
	ID   uint32 // number of the first metric of the name that was archived
	Name string
	Span window.Span // encloses Entry.Span of all metrics
	// LowResolution encloses Entry.LowResolution of all metrics. It needs cluster format 9.
	LowResolution window.Span

	// Most listings ask for label names or units, and find them all in the resident metrics. These
	// sorted lists tell them that the chunks have no others.
	Labels []string // stored names
	Units  []string // values of window.UnitLabel
}

func (f *Family) include(m *member) {
	f.Span = spanset.Enclosing(f.Span, m.Span())
	f.LowResolution = spanset.Enclosing(f.LowResolution, m.LowResolution)
	for _, l := range m.labels {
		f.Labels = insertSorted(f.Labels, l.Name)
		if l.Name == window.UnitLabel {
			f.Units = insertSorted(f.Units, l.Value)
		}
	}
}

func insertSorted(list []string, s string) []string {
	if at, found := slices.BinarySearch(list, s); !found {
		return slices.Insert(list, at, s)
	}
	return list
}

func familyKey(name string, id uint32) rows.Key {
	return rows.Key{Start: sectionFamilies, Metric: uint32(HashOf(name) >> 32), Node: id}
}

func readFamily(k rows.Key, r *binread.Reader) Family {
	f := Family{
		ID: k.Node, Name: string(r.Bytes("name", maxNameBytes)),
		Span: readSpan(r, "span", 0), Labels: readStrings(r, "labels"), Units: readStrings(r, "units"),
	}
	if len(r.Rest) > 0 {
		f.LowResolution = readSpan(r, "low resolution", 0)
	}
	return f
}

func (a Archive) putFamily(f Family) {
	value := binread.AppendBytes(nil, f.Name)
	value = appendSpan(value, f.Span, 0)
	value = appendStrings(value, f.Labels)
	value = appendStrings(value, f.Units)
	if !f.LowResolution.Empty() {
		value = appendSpan(value, f.LowResolution, 0)
	}
	a.Rows.Blocks(tableCatalogue).Put(familyKey(f.Name, f.ID), value)
}

// PruneFamily removes some labels and units from the record of a name. It removes the whole record if the name has no
// archived metric.
func (a Archive) PruneFamily(name string, isLabelGone, isUnitGone func(string) bool) error {
	f, err := a.Family(name)
	if f == nil || err != nil {
		return err
	}
	first, err := a.Rows.Blocks(tableChunks).First(chunkKey(f, 0), int64(f.ID)+1)
	if err != nil {
		return a.damaged(tableChunks, first.Key, err)
	}

	if first.Value == nil {
		a.Rows.Blocks(tableCatalogue).Delete(familyKey(f.Name, f.ID))
		return nil
	}
	f.Labels = slices.DeleteFunc(f.Labels, isLabelGone)
	f.Units = slices.DeleteFunc(f.Units, isUnitGone)
	a.putFamily(*f)
	return nil
}

// Family returns the family of a name, or nil if none of its metrics was ever archived.
func (a Archive) Family(name string) (found *Family, err error) {
	from := familyKey(name, 0)
	err = a.each(tableCatalogue, from, func(k rows.Key, r *binread.Reader) bool {
		if f := readFamily(k, r); f.Name == name {
			found = &f
		}
		return found == nil && k.Metric == from.Metric
	})
	return found, err
}

// Families returns the families that begin before a time and end after another, in no order. If endsAfter
// is at most window.MinTime, they include those without data.
func (a Archive) Families(beginsBefore, endsAfter int64) (list []Family, err error) {
	err = a.each(tableCatalogue, rows.Key{Start: sectionFamilies}, func(k rows.Key, r *binread.Reader) bool {
		f := readFamily(k, r)
		if endsAfter <= window.MinTime || !f.Span.Empty() && f.Span.From < beginsBefore && f.Span.To > endsAfter {
			list = append(list, f)
		}
		return true
	})
	return list, err
}

// Chunks locates the chunks of a family whose data begins before a time and ends after another, in the
// order of their metrics. If endsAfter is at most window.MinTime, they include those without data.
func (a Archive) Chunks(f *Family, beginsBefore, endsAfter int64) ([]Extent, error) {
	if endsAfter > window.MinTime && f.Span.To <= endsAfter {
		return nil, nil
	}
	return a.extents(int64(f.ID), beginsBefore, endsAfter)
}

func chunkKey(f *Family, id uint32) rows.Key { return rows.Key{Start: int64(f.ID), Metric: id} }

// Chunk reads a chunk that Chunks has located.
func (a Archive) Chunk(f *Family, id uint32) (*Chunk, error) {
	key := chunkKey(f, id)
	value, err := a.Rows.Blocks(tableChunks).GetRequired(key)
	if err != nil {
		return nil, a.damaged(tableChunks, key, err)
	}
	return parseChunk(value, func(err error) error { return a.damaged(tableChunks, key, err) })
}

// LabelValues returns, for each label, a superset of its values in Chunk.Label. That costs far less than decoding the
// chunk. It returns false for a damaged chunk, and leaves the report to Chunk.
func (a Archive) LabelValues(f *Family, id uint32, labels []string) (map[string][]string, bool) {
	value, err := a.Rows.Blocks(tableChunks).GetRequired(chunkKey(f, id))
	r := binread.Reader{Rest: value, Err: err}
	var skipped Entry
	entries := r.Number("entries", maxChunkMetrics)
	for range entries {
		skipped.advance(&r)
	}

	var c Chunk
	c.readColumns(&r, entries)
	values := make(map[string][]string)
	for _, label := range labels {
		values[label] = []string{""} // of the metrics without the label
		for _, l := range c.labels {
			if l.name == label || l.name == window.ResourcePrefix+label {
				column := binread.Reader{Rest: l.data}
				values[label] = append(values[label], readStrings(&column, "values")...)
				r.Err = cmp.Or(r.Err, column.Err)
			}
		}
	}
	return values, r.Done() == nil
}

// Numbered is a metric with its number.
type Numbered struct {
	Number uint32
	*Metric
}

// Add archives metrics, which must be sorted by number. It replaces their bounds of liveness.
func (a Archive) Add(metrics []Numbered) error {
	for _, m := range metrics {
		a.PutMetric(m.Number, m.Metric)
		a.PutLiveness(m.Number, Liveness{})
	}

	return a.editFamilies(metrics, func(f *Family, members []member, m Numbered) []member {
		added := newMember(m)
		f.include(&added)
		return slices.Insert(members, searchMembers(members, m.Number), added)
	})
}

// Remove undoes Add. The metrics keep their bounds of liveness, and their entries in the table of hashes.
func (a Archive) Remove(metrics []Numbered) error {
	for _, m := range metrics {
		a.Rows.Blocks(rows.TableArchivedMetrics).Delete(metricKey(m.Number))
		a.PutLiveness(m.Number, m.Liveness)
	}

	return a.editFamilies(metrics, func(_ *Family, members []member, m Numbered) []member {
		return slices.DeleteFunc(members, func(o member) bool { return o.Number == m.Number })
	})
}

func searchMembers(members []member, number uint32) int {
	at, _ := slices.BinarySearchFunc(members, number, func(m member, n uint32) int { return cmp.Compare(m.Number, n) })
	return at
}

// chunkEdit returns the members of a chunk after the change for one metric.
type chunkEdit func(f *Family, members []member, m Numbered) []member

// editFamilies applies an edit for each metric to the chunk that its number belongs to.
func (a Archive) editFamilies(metrics []Numbered, edit chunkEdit) error {
	var names []string // in order of their first metric
	byName := make(map[string][]Numbered)
	for _, m := range metrics {
		name := window.Metric(m.Row.Name).Name()
		if rows.IsPlaceholder(name) { // it has no family
			continue
		}
		if byName[name] == nil {
			names = append(names, name)
		}
		byName[name] = append(byName[name], m)
	}

	for _, name := range names {
		f, err := a.Family(name)
		if err != nil {
			return err
		}
		if f == nil {
			f = &Family{ID: byName[name][0].Number, Name: name}
		}

		for rest := byName[name]; len(rest) > 0; {
			if rest, err = a.editChunk(f, rest, edit); err != nil {
				return err
			}
		}
		a.putFamily(*f)
	}
	return nil
}

// maxChunkMetrics limits the size of a chunk. Larger chunks repeat fewer label values, but a reader of
// one metric or one day decodes more.
const maxChunkMetrics = 512

// editChunk rewrites the chunk of the first metric, and returns the metrics of later chunks.
func (a Archive) editChunk(f *Family, metrics []Numbered, edit chunkEdit) (rest []Numbered, err error) {
	id, members, err := a.takeChunk(f, metrics[0].Number)
	if err != nil {
		return nil, err
	}
	for ; len(metrics) > 0 && metrics[0].Number <= id; metrics = metrics[1:] {
		members = edit(f, members, metrics[0])
	}

	// The last chunk grows at its end, so fill it. Split the others evenly, to leave room in both halves.
	size := maxChunkMetrics
	if id != math.MaxUint32 && len(members) > size {
		parts := len(members)/maxChunkMetrics + 1
		size = (len(members) + parts - 1) / parts
	}

	for ; len(members) > size; members = members[size:] {
		a.putChunk(f, members[size-1].Number, members[:size])
	}
	if len(members) > 0 {
		a.putChunk(f, id, members)
	}
	return metrics, nil
}

// takeChunk removes the chunk that a number belongs to, and returns its ID and members.
func (a Archive) takeChunk(f *Family, number uint32) (id uint32, members []member, err error) {
	table := a.Rows.Blocks(tableChunks)
	record, err := table.First(chunkKey(f, number), int64(f.ID)+1)
	if err != nil {
		return 0, nil, a.damaged(tableChunks, record.Key, err)
	}
	if record.Value == nil {
		return math.MaxUint32, nil, nil
	}

	c, err := a.Chunk(f, record.Metric)
	if err == nil {
		members, err = c.members()
	}
	if err != nil {
		return 0, nil, err
	}

	table.Delete(record.Key)
	a.deleteExtent(int64(f.ID), extentOf(record.Metric, members))
	return record.Metric, members, nil
}

func (a Archive) putChunk(f *Family, id uint32, members []member) {
	a.Rows.Blocks(tableChunks).Put(chunkKey(f, id), appendChunk(nil, members))
	a.putExtent(int64(f.ID), extentOf(id, members))
}

func extentOf(id uint32, members []member) Extent {
	e := Extent{ID: id}
	for i := range members {
		e.include(&members[i].Entry)
	}
	return e
}

func (e *Extent) include(entry *Entry) {
	e.Span = spanset.Enclosing(e.Span, entry.Span())
	e.Gaps = spanset.Enclosing(e.Gaps, entry.Gaps)
}
