package archive

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"maps"
	"math"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// Chunk is the index of up to 512 archived metrics of one name, in order of their numbers. It lets a
// reader select, group and count them without reading their records. The encoding is:
//
//	chunk:  uvarint entries . per entry: entry . uvarint First
//	        uvarint length . column of the edges . uvarint length . column of the live spans
//	        uvarint labels . per label, sorted: uvarint length . name . uvarint length . column
//	entry:  uvarint gap to the number before . u8 changed . the fields whose bit is set in changed
//	column: uvarint values . per value: uvarint length . value
//	        per run of entries: uvarint length . uvarint (index of the value + 1), or 0 for none
//
// The fields of an entry are Values, Live, Gaps, EdgesUntil, the two about nodes, and LowResolution. A field
// that is omitted equals that of the entry before. Times are relative to the start of that entry's Values.
type Chunk struct {
	Entries []Entry // shared between readers, which must not modify them
	First   int     // position of the metric whose text sorts first

	edges, liveSpans []byte
	labels           []encodedColumn
	damaged          func(error) error
}

// Entry summarises an archived metric.
type Entry struct {
	Number             uint32
	Values, Live, Gaps window.Span // as in Metric
	// EdgesUntil is the time until which the metric's value in Chunk.Edges applies; see layout.Record.Uniform.
	EdgesUntil int64
	entryNodes
	// LowResolution encloses the low-resolution spans of the metric.
	LowResolution window.Span
}

type entryNodes struct {
	NodeCount  uint32 // number of nodes with values
	NewestNode uint32 // the greatest of them, if there are any
}

// Span encloses the values, live spans, gaps and low-resolution spans of the metric.
func (e *Entry) Span() window.Span {
	return spanset.Enclosing(spanset.Enclosing(e.Values, e.Live), spanset.Enclosing(e.Gaps, e.LowResolution))
}

// The bits of an entry's byte "changed".
const (
	changedValues = 1 << iota
	changedLive
	changedGaps
	changedEdgesUntil
	changedNodes
	changedLowResolution
)

func (e *Entry) append(b []byte, before *Entry) []byte {
	b = binary.AppendUvarint(b, uint64(e.Number-before.Number))
	changed := len(b)
	base := before.Values.From
	b = append(b, 0)

	if e.Values != before.Values {
		b[changed] |= changedValues
		b = appendSpan(b, e.Values, base)
	}
	if e.Live != before.Live {
		b[changed] |= changedLive
		b = appendSpan(b, e.Live, base)
	}
	if e.Gaps != before.Gaps {
		b[changed] |= changedGaps
		b = appendSpan(b, e.Gaps, base)
	}
	if e.EdgesUntil != before.EdgesUntil {
		b[changed] |= changedEdgesUntil
		b = binary.AppendVarint(b, e.EdgesUntil-base)
	}

	if e.entryNodes != before.entryNodes {
		b[changed] |= changedNodes
		b = binary.AppendUvarint(b, uint64(e.NodeCount))
		b = binary.AppendUvarint(b, uint64(e.NewestNode))
	}
	if e.LowResolution != before.LowResolution {
		b[changed] |= changedLowResolution
		b = appendSpan(b, e.LowResolution, base)
	}
	return b
}

// advance turns e into the next entry.
func (e *Entry) advance(r *binread.Reader) {
	e.Number += uint32(r.Number("number", uint64(math.MaxUint32-e.Number)))
	changed := r.Byte("changed fields")
	base := e.Values.From

	if changed&changedValues != 0 {
		e.Values = readSpan(r, "values", base)
	}
	if changed&changedLive != 0 {
		e.Live = readSpan(r, "live span", base)
	}
	if changed&changedGaps != 0 {
		e.Gaps = readSpan(r, "gaps", base)
	}
	if changed&changedEdgesUntil != 0 {
		e.EdgesUntil = base + r.Varint("end of the edges")
	}

	if changed&changedNodes != 0 {
		e.entryNodes = entryNodes{readNumber(r, "nodes"), readNumber(r, "newest node")}
	}
	if changed&changedLowResolution != 0 {
		e.LowResolution = readSpan(r, "low resolution", base)
	}
}

// MixedEdges is the value in Chunk.Edges of a metric that had several layouts. Any other value is a
// sequence of big-endian float64.
const MixedEdges = "?"

// member holds the entry and the column values of one metric of a chunk.
type member struct {
	Entry
	edges, liveSpans string         // its values in these columns
	labels           []window.Label // sorted by name
}

func newMember(m Numbered) member {
	e := Entry{Number: m.Number, Values: m.Values(), Live: m.Live, Gaps: m.Gaps}
	e.entryNodes = entryNodes{m.Row.Nodes, max(m.Nodes.To, 1) - 1}
	for _, h := range m.Row.LowResolutionSpans {
		e.LowResolution = spanset.Enclosing(e.LowResolution, h.Span)
	}

	edges := MixedEdges
	if _, until, ok := layout.Decode(m.Layout.Value).Uniform(); ok {
		edges = string(layout.EncodedEdges(m.Layout.Value))
		e.EdgesUntil = until
	}

	labels := window.Metric(strings.TrimPrefix(m.Row.Name, rows.ShadowMark)).Labels()
	slices.SortFunc(labels, func(a, b window.Label) int { return strings.Compare(a.Name, b.Name) })
	return member{e, edges, string(appendLiveSpans(nil, m.LiveSpans, m.Live.From)), labels}
}

// Column holds one optional string for each entry of a chunk.
type Column struct {
	Values  []string // distinct
	Indexes []uint16 // for each entry, the index of its value plus 1, or 0 if it has none
}

// ValueOf returns the value of an entry, or "" if it has none.
func (c *Column) ValueOf(entry int) string {
	if index := c.Indexes[entry]; index > 0 {
		return c.Values[index-1]
	}
	return ""
}

type encodedColumn struct {
	name string
	data []byte
}

// columnBuilder builds a Column.
type columnBuilder struct {
	Column
	indexByValue map[string]uint16
}

func newColumnBuilder(entries int) *columnBuilder {
	return &columnBuilder{Column{Indexes: make([]uint16, entries)}, make(map[string]uint16)}
}

func (b *columnBuilder) set(entry int, value string) {
	index := b.indexByValue[value]
	if index == 0 {
		b.Values = append(b.Values, value)
		index = uint16(len(b.Values))
		b.indexByValue[value] = index
	}
	b.Indexes[entry] = index
}

func (c *Column) append(b []byte) []byte {
	b = appendStrings(b, c.Values)
	for rest := c.Indexes; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n] == rest[0] {
			n++
		}

		b = binary.AppendUvarint(b, uint64(n))
		b = binary.AppendUvarint(b, uint64(rest[0]))
		rest = rest[n:]
	}
	return b
}

func (c *Chunk) parseColumn(data []byte) (Column, error) {
	r := binread.Reader{Rest: data}
	column := Column{readStrings(&r, "values"), make([]uint16, 0, len(c.Entries))}
	for len(r.Rest) > 0 && r.Err == nil {
		n := r.Number("run", uint64(len(c.Entries)-len(column.Indexes)))
		index := uint16(r.Number("index", uint64(min(len(column.Values), maxChunkMetrics))))
		for range n {
			column.Indexes = append(column.Indexes, index)
		}
	}

	if len(column.Indexes) != len(c.Entries) {
		r.Fail("column has %d entries, want %d", len(column.Indexes), len(c.Entries))
	}
	if r.Err != nil {
		return Column{}, c.damaged(r.Err)
	}
	return column, nil
}

// findFirstMember returns the position of the member whose text sorts first.
func findFirstMember(members []member) (first int) {
	var firstText window.Metric
	for i := range members {
		// Labels that were once parsed are valid. Any name gives the same order.
		text, _ := window.NewMetric("m", members[i].labels...)
		if i == 0 || text < firstText {
			first, firstText = i, text
		}
	}
	return first
}

func appendChunk(b []byte, members []member) []byte {
	edges := newColumnBuilder(len(members))
	liveSpans := newColumnBuilder(len(members))
	labels := make(map[string]*columnBuilder)

	b = binary.AppendUvarint(b, uint64(len(members)))
	before := new(Entry)
	for i := range members {
		m := &members[i]
		b = m.append(b, before)
		before = &m.Entry

		edges.set(i, m.edges)
		liveSpans.set(i, m.liveSpans)
		for _, l := range m.labels {
			if labels[l.Name] == nil {
				labels[l.Name] = newColumnBuilder(len(members))
			}
			labels[l.Name].set(i, l.Value)
		}
	}

	b = binary.AppendUvarint(b, uint64(findFirstMember(members)))
	b = binread.AppendBytes(b, edges.append(nil))
	b = binread.AppendBytes(b, liveSpans.append(nil))
	b = binary.AppendUvarint(b, uint64(len(labels)))
	for _, name := range slices.Sorted(maps.Keys(labels)) {
		b = binread.AppendBytes(b, name)
		b = binread.AppendBytes(b, labels[name].append(nil))
	}
	return b
}

// recentEntries is a ring of the entries that were decoded last. A PromQL query reads the same chunks in
// several transactions. The key is the encoding itself, so nothing needs to be invalidated. A longer ring serves
// names with more label sets, for about 50 KiB a slot.
var recentEntries struct {
	slots [32]atomic.Pointer[decodedEntries]
	last  atomic.Uint32
}

type decodedEntries struct {
	encoded []byte // begins with their number, so it is no prefix of another encoding
	entries []Entry
}

// readEntries decodes the entries of a chunk, or takes them from recentEntries.
func readEntries(r *binread.Reader) []Entry {
	input := r.Rest
	slots := &recentEntries.slots
	for i := range slots {
		if d := slots[i].Load(); d != nil && bytes.HasPrefix(input, d.encoded) {
			r.Rest = input[len(d.encoded):]
			return d.entries
		}
	}

	entries := make([]Entry, r.Number("entries", maxChunkMetrics))
	var e Entry
	for i := range entries {
		e.advance(r)
		entries[i] = e
	}

	if r.Err == nil {
		encoded := bytes.Clone(input[:len(input)-len(r.Rest)]) // the input is valid only in its transaction
		slots[recentEntries.last.Add(1)%uint32(len(slots))].Store(&decodedEntries{encoded, entries})
	}
	return entries
}

// parseChunk decodes the entries of a chunk. The columns alias b, and are decoded on demand.
func parseChunk(b []byte, damaged func(error) error) (*Chunk, error) {
	r := binread.Reader{Rest: b}
	c := &Chunk{Entries: readEntries(&r), damaged: damaged}
	c.readColumns(&r, uint64(len(c.Entries)))
	if err := r.Done(); err != nil {
		return nil, damaged(err)
	}
	return c, nil
}

func (c *Chunk) readColumns(r *binread.Reader, entries uint64) {
	c.First = int(r.Number("first", max(entries, 1)-1))
	c.edges = r.Bytes("edges", len(r.Rest))
	c.liveSpans = r.Bytes("live spans", len(r.Rest))
	for n := r.Number("labels", uint64(len(r.Rest))); n > 0 && r.Err == nil; n-- {
		name := string(r.Bytes("label", maxNameBytes))
		c.labels = append(c.labels, encodedColumn{name, r.Bytes("column", len(r.Rest))})
	}
}

// Edges returns the bucket edges of the metrics; see MixedEdges.
func (c *Chunk) Edges() (Column, error) { return c.parseColumn(c.edges) }

// LiveSpans holds Metric.LiveSpans for the entries of a chunk.
type LiveSpans struct {
	// Patterns are relative to the start of Entry.Live. The first is nil.
	Patterns [][]window.Span
	Indexes  []uint16 // of each entry's pattern
}

// LiveSpans returns when the metrics were live.
func (c *Chunk) LiveSpans() (LiveSpans, error) {
	column, err := c.parseColumn(c.liveSpans)
	if err != nil {
		return LiveSpans{}, err
	}

	spans := LiveSpans{make([][]window.Span, 1+len(column.Values)), column.Indexes}
	for i, value := range column.Values {
		if err := decodeAll([]byte(value), func(r *binread.Reader) { spans.Patterns[i+1] = readLiveSpans(r, 0) }); err != nil {
			return LiveSpans{}, c.damaged(err)
		}
	}
	return spans, nil
}

// LabelNames returns the stored names of the labels that any metric has.
func (c *Chunk) LabelNames() []string {
	names := make([]string, len(c.labels))
	for i := range c.labels {
		names[i] = c.labels[i].name
	}
	return names
}

// StoredLabel returns the values of the label with exactly this name.
func (c *Chunk) StoredLabel(name string) (Column, error) {
	if i := c.findLabel(name); i >= 0 {
		return c.parseColumn(c.labels[i].data)
	}
	return Column{Indexes: make([]uint16, len(c.Entries))}, nil
}

func (c *Chunk) findLabel(name string) int {
	return slices.IndexFunc(c.labels, func(l encodedColumn) bool { return l.name == name })
}

// Label returns the values of a label as a selector sees them: a metric without the label has the value
// of its resource label of that name.
func (c *Chunk) Label(name string) (Column, error) {
	if name == "" || c.findLabel(window.ResourcePrefix+name) < 0 {
		return c.StoredLabel(name)
	}

	both := newColumnBuilder(len(c.Entries))
	for _, stored := range []string{window.ResourcePrefix + name, name} {
		column, err := c.StoredLabel(stored)
		if err != nil {
			return Column{}, err
		}
		for entry, index := range column.Indexes {
			if index > 0 {
				both.set(entry, column.Values[index-1])
			}
		}
	}
	return both.Column, nil
}

func (c *Chunk) members() ([]member, error) {
	members := make([]member, 0, len(c.Entries))
	err := c.eachMember(func(m *member) error {
		members = append(members, member{m.Entry, m.edges, m.liveSpans, slices.Clone(m.labels)})
		return nil
	})
	return members, err
}

// eachMember calls visit for each member until it returns an error. The member is valid during the call.
func (c *Chunk) eachMember(visit func(*member) error) error {
	edges, err := c.Edges()
	liveSpans, liveErr := c.parseColumn(c.liveSpans)
	if err = cmp.Or(err, liveErr); err != nil {
		return err
	}

	columns := make([]Column, len(c.labels))
	for i, label := range c.labels {
		if columns[i], err = c.parseColumn(label.data); err != nil {
			return err
		}
	}

	var m member
	for i, e := range c.Entries {
		m = member{e, edges.ValueOf(i), liveSpans.ValueOf(i), m.labels[:0]}
		for k := range columns {
			if index := columns[k].Indexes[i]; index > 0 {
				m.labels = append(m.labels, window.Label{Name: c.labels[k].name, Value: columns[k].Values[index-1]})
			}
		}
		if err := visit(&m); err != nil {
			return err
		}
	}
	return nil
}
