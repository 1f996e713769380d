package archive

import (
	"encoding/hex"
	"errors"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A record is given in hex, with a space between its fields.
type record struct {
	table string
	key   rows.Key
	value string
}

func (r record) bytes() []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(r.value, " ", ""))
	if err != nil {
		panic(err)
	}
	return b
}

// sampleMetrics have, between them, every field of a record and of a chunk.
func sampleMetrics() []Numbered {
	full := podMetric(5, `m{__res_unit="s",a="y"}`, 100)
	full.Live, full.LiveSpans = span(90, 150), []window.Span{span(90, 120), span(140, 150)}
	full.Gaps, full.Layout = span(40, 100), layoutOf(100, 2)

	idle := &Metric{Row: rows.MetricRow{Name: `m{a="x"}`}}
	return []Numbered{full, {7, idle}}
}

func sampleBounds() (b NodeBounds) {
	b.AddValues(129, span(100, 111))
	b.Widen(130, span(90, 200))
	return b
}

func sampleGroups() *ResidentGroups {
	g := new(ResidentGroups)
	g.Remove(0)
	g.Remove(2)
	return g
}

var sampleSummary = TotalSummary{First: "m", Values: span(100, 111), Varying: []string{"a"}}

func writeSample(t *testing.T, a Archive) {
	must(t, a.Add(sampleMetrics()))
	must(t, a.AddHash(KindMetric, HashedName{HashOf("m"), 5}))
	must(t, a.AddHash(KindMetric, HashedName{HashOf("m"), 300}))
	must(t, a.AddHash(KindNode, HashedName{HashOf("m"), 1}))
	must(t, a.WidenNodeBounds(2, sampleBounds()))

	a.PutLiveness(6, Liveness{span(90, 150), Range{1, 3}})
	a.PutTotalSummary(9, sampleSummary)
	a.PutResidentGroups(sampleGroups())
}

// tickOfZero is the tick that ends 80 seconds after the Unix epoch.
const tickOfZero = 776694961

// These bytes exist in files, and must not change without a new layout.
var (
	fullMetricRecord = record{"archive/metrics", rows.Key{Metric: 5}, "1e 17 6d7b5f5f7265735f756e69743d2273222c613d2279227d 01 03 02 c801 0a" +
		" 01 0501 3c13 0001 02 001e 140a 3c77 12 00 b009 01 4000000000000000 01 d2c7a2c007 c09a0c"}
	idleMetricRecord = record{"archive/metrics", rows.Key{Metric: 7}, "0e 08 6d7b613d2278227d 00 00000000 00 0000 00 0000 00 00 00"}
	hashRecord       = record{"archive/hashes", rows.Key{Metric: 0x62c66a7a, Node: 0x5dd70c31}, "05 ac02"}
	nodeHashRecord   = record{"archive/hashes", rows.Key{Start: 1, Metric: 0x62c66a7a, Node: 0x5dd70c31}, "01"}

	chunkRecord = record{"archive/chunks", rows.Key{Start: 5, Metric: math.MaxUint32}, "02" +
		" 05 1f 0bc801 3cb401 3c50 880e 0105" + // metric 5
		" 02 1f 00 00 00 c7dd8ff9ce03 0000" + // metric 7
		" 00" + // first
		" 0f 02 084000000000000000 00 0101 0102" + // edges
		" 0d 02 0502001e140a 0100 0101 0102" + // live spans
		" 02 0a5f5f7265735f756e6974 07 01 0173 0101 0100 0161 09 02 0179 0178 0101 0102"}

	groupExtentRecord = record{"archive/times", rows.Key{Start: -1, Metric: tickOfZero + 2, Node: 2}, "6eb401 00"}
	chunkExtentRecord = record{"archive/times", rows.Key{Start: 5, Metric: tickOfZero + 1, Node: math.MaxUint32}, "6e50 3c50"}

	familyRecord = record{"archive/catalogue", rows.Key{Metric: 0x62c66a7a, Node: 5}, "016d 6e50 02 0a5f5f7265735f756e6974 0161 01 0173"}
	boundsRecord = record{"archive/catalogue", rows.Key{Start: 1, Metric: 2}, "6eb401 0000000000000002 00 e4b2dbe405 02 e5b2dbe405" + strings.Repeat(" 00", 60)}

	livenessRecord = record{"archive/catalogue", rows.Key{Start: 2, Metric: 6}, "3cb401 0102"}
	summaryRecord  = record{"archive/catalogue", rows.Key{Start: 3, Metric: 9}, "016d 0bc801 01 0161"}
	groupsRecord   = record{"archive/catalogue", rows.Key{Start: 4}, "03 0001"}

	sampleRecords = []record{
		fullMetricRecord, idleMetricRecord, hashRecord, nodeHashRecord, chunkRecord, groupExtentRecord, chunkExtentRecord,
		familyRecord, boundsRecord, livenessRecord, summaryRecord, groupsRecord,
	}
)

func TestLayout_IsPinned(t *testing.T) {
	f := newFile(t)
	f.update(func(a Archive) { writeSample(t, a) })

	var got []record
	f.view(func(a Archive) {
		for _, table := range Tables() {
			for r, err := range a.Rows.Blocks(table).Records(rows.Key{Start: ownerOfNodeGroups}, math.MaxUint32) {
				must(t, err)
				got = append(got, record{table, r.Key, hex.EncodeToString(r.Value)})
			}
		}
	})
	if len(got) != len(sampleRecords) {
		t.Fatalf("the records are %v, want %d", got, len(sampleRecords))
	}

	for i, want := range sampleRecords {
		want.value = strings.ReplaceAll(want.value, " ", "")
		if got[i] != want {
			t.Errorf("record %d = %v, want %v", i, got[i], want)
		}
	}
}

func putRecord(a Archive, r record, value []byte) { a.Rows.Blocks(r.table).Put(r.key, value) }

// readSample reads every record of the sample, through the exported methods.
func readSample(a Archive) (results []any, err error) {
	note := func(result any, readErr error) {
		results = append(results, result)
		err = errors.Join(err, readErr)
	}

	for _, number := range []uint32{5, 6, 7} {
		note(a.Metric(number))
	}
	note(a.FindHash(KindMetric, HashOf("m")))
	note(a.FindHash(KindNode, HashOf("m")))
	note(a.NodeBounds(2))
	note(a.Liveness(6))
	note(a.TotalSummary(9))
	note(a.Families(window.MaxTime, window.MinTime))

	groups, groupsErr := a.ResidentGroups()
	note([]uint32{groups.Next(0), groups.Next(1), groups.Next(2), groups.Next(3)}, groupsErr)

	var nodes rows.NodeSet
	nodesErr := a.SelectNodes(&nodes, window.MaxTime, window.MinTime)
	note(nodes.AppendTo(nil), nodesErr)

	family := &Family{ID: 5}
	note(a.Chunks(family, window.MaxTime, window.MinTime))
	chunk, chunkErr := a.Chunk(family, math.MaxUint32)
	if chunkErr != nil {
		return nil, chunkErr
	}
	note(chunk.members())
	return results, err
}

func TestLayout_PinnedRecordsAreRead(t *testing.T) {
	f := newFile(t)
	f.update(func(a Archive) {
		for _, r := range sampleRecords {
			putRecord(a, r, r.bytes())
		}
	})

	metrics := sampleMetrics()
	want := []any{
		metrics[0].Metric, (*Metric)(nil), metrics[1].Metric, []uint32{5, 300}, []uint32{1},
		sampleBounds(), Liveness{span(90, 150), Range{1, 3}}, sampleSummary,
		[]Family{{ID: 5, Name: "m", Span: span(40, 150), Labels: []string{window.UnitLabel, "a"}, Units: []string{"s"}}},
		[]uint32{1, 1, 3, 3}, []uint32{129, 130},
		[]Extent{{math.MaxUint32, span(40, 150), span(40, 100)}}, []member{newMember(metrics[0]), newMember(metrics[1])},
	}

	f.view(func(a Archive) {
		got, err := readSample(a)
		must(t, err)
		for i := range want {
			if !reflect.DeepEqual(got[i], want[i]) {
				t.Errorf("read %d = %+v, want %+v", i, got[i], want[i])
			}
		}
	})
}

// The blocks have valid checksums, so only the decoders can object.
func TestLayout_RecordOfAnotherLengthIsDamage(t *testing.T) {
	for _, r := range sampleRecords {
		value := r.bytes()
		variants := [][]byte{append(value, 0x80)}
		if r != nodeHashRecord && r != groupsRecord { // these are valid without their last byte
			variants = append(variants, value[:len(value)-1])
		}

		for _, bad := range variants {
			f := newFile(t)
			f.update(func(a Archive) {
				writeSample(t, a)
				putRecord(a, r, bad)

				var damaged *damagedError
				if _, err := readSample(a); !errors.As(err, &damaged) || damaged.table != r.table {
					t.Errorf("reading %x in place of %v = %v, want damage in that table", bad, r, err)
				}
			})
		}
	}
}

func TestMetric_RejectsInconsistentFields(t *testing.T) {
	for name, spoil := range map[string]func(*Metric){
		"a sole series of two nodes":     func(m *Metric) { m.Row.Nodes = 2 },
		"a sole series in a wider range": func(m *Metric) { m.Nodes.To++ },
		"too many live spans":            func(m *Metric) { m.LiveSpans = slices.Repeat([]window.Span{span(100, 100)}, MaxLiveSpans+1) },
		"gaps after the valid times":     func(m *Metric) { m.Gaps = span(2*window.MaxTime+1, 2*window.MaxTime+2) },
		"gaps before the valid times":    func(m *Metric) { m.Gaps = span(2*window.MinTime-1, 0) },
		"a layout that is too long":      func(m *Metric) { m.Layout.Value = make([]byte, marks.MaxValueBytes+1) },
	} {
		m := podMetric(1, "m", 100)
		spoil(m.Metric)
		if _, err := ParseMetric(m.Append(nil)); err == nil {
			t.Errorf("ParseMetric accepts %s", name)
		}
	}
}

func TestParseMetric_DoesNotAliasItsInput(t *testing.T) {
	b := fullMetricRecord.bytes()
	got, err := ParseMetric(b)
	clear(b)

	if want := sampleMetrics()[0].Metric; err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("ParseMetric = %+v, %v, want %+v", got, err, want)
	}
}

// checkRoundTrip fails if a value that read accepts does not survive being written and read again.
func checkRoundTrip[T any](t *testing.T, b []byte, read func(*T, *binread.Reader), write func(*T) []byte) {
	t.Helper()
	var first, second T
	if decodeAll(b, func(r *binread.Reader) { read(&first, r) }) != nil {
		return
	}

	err := decodeAll(write(&first), func(r *binread.Reader) { read(&second, r) })
	if err != nil || !reflect.DeepEqual(first, second) {
		t.Errorf("%x is read as %+v, and after encoding as %+v, %v", b, first, second, err)
	}
}

func FuzzMetric(f *testing.F) {
	f.Add(fullMetricRecord.bytes())
	f.Add(idleMetricRecord.bytes())

	f.Fuzz(func(t *testing.T, b []byte) {
		checkRoundTrip(t, b, (*Metric).read, func(m *Metric) []byte { return m.Append(nil) })
		if m, err := ParseMetric(b); err == nil {
			new(IndexCheck).AddMetric(Numbered{Metric: m})
		}
	})
}

func FuzzChunk(f *testing.F) {
	f.Add(chunkRecord.bytes())
	f.Add(appendChunk(nil, []member{newMember(podMetric(0, `m{__res_a="1"}`, 0)), newMember(podMetric(1, `m{a="2"}`, 0))}))

	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := parseChunk(b, func(err error) error { return err })
		if err != nil || len(c.Entries) == 0 {
			return
		}

		// Readers index with these numbers, and do not check them.
		_ = c.Entries[c.First]
		spans, spansErr := c.LiveSpans()
		label, labelErr := c.Label("a")
		for i := range c.Entries {
			if spansErr == nil {
				_ = spans.Patterns[spans.Indexes[i]]
			}
			if labelErr == nil {
				label.ValueOf(i)
			}
		}

		members, err := c.members()
		if err != nil {
			return
		}
		again, err := parseChunk(appendChunk(nil, members), c.damaged)
		if err != nil || !slices.Equal(again.Entries, c.Entries) {
			t.Errorf("%x has the entries %v, and after encoding %v, %v", b, c.Entries, again, err)
		}
	})
}

// FuzzSmallRecords covers the decoders of the catalogue and of the table of hashes.
func FuzzSmallRecords(f *testing.F) {
	for _, r := range []record{hashRecord, familyRecord, boundsRecord, livenessRecord, summaryRecord, groupsRecord} {
		f.Add(r.bytes())
	}

	f.Fuzz(func(t *testing.T, b []byte) {
		checkRoundTrip(t, b, (*NodeBounds).read, func(n *NodeBounds) []byte { return n.append(nil) })
		checkRoundTrip(t, b, func(l *Liveness, r *binread.Reader) { *l = readLiveness(r, 0) }, func(l *Liveness) []byte { return l.append(nil, 0) })
		checkRoundTrip(t, b, func(s *[]string, r *binread.Reader) { *s = readStrings(r, "names") }, func(s *[]string) []byte { return appendStrings(nil, *s) })

		readFamily(rows.Key{}, &binread.Reader{Rest: b})
		readNumbers(&binread.Reader{Rest: b})
		new(TotalSummary).read(&binread.Reader{Rest: b})

		var g ResidentGroups
		if decodeAll(b, g.read) == nil && g.Below.Ceil(int64(g.Limit)) >= 0 {
			t.Errorf("%x lists a resident group above its limit %d", b, g.Limit)
		}
	})
}
