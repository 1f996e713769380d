package archive

import (
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

func chunkOf(t *testing.T, metrics ...Numbered) *Chunk {
	t.Helper()
	var members []member
	for _, m := range metrics {
		members = append(members, newMember(m))
	}

	c, err := parseChunk(appendChunk(nil, members), func(err error) error { return newDamagedError(tableChunks, "", err) })
	must(t, err)
	return c
}

func TestChunk_Columns(t *testing.T) {
	metrics := []Numbered{
		podMetric(1, `m{__res_job="r1",job="own"}`, 100), podMetric(2, `m{pod="p"}`, 200), podMetric(4, `m{__res_job="r0"}`, 300),
	}
	metrics[0].Layout = layoutOf(100, 2)
	metrics[1].Layout = layoutOf(200, 2, 3)
	metrics[2].LiveSpans = nil
	c := chunkOf(t, metrics...)

	f := func(call string, read func() (Column, error), want ...string) {
		t.Helper()
		column, err := read()
		must(t, err)

		got := []string{column.ValueOf(0), column.ValueOf(1), column.ValueOf(2)}
		if !slices.Equal(got, want) {
			t.Errorf("%s = %q, want %q", call, got, want)
		}
	}
	f("Edges", c.Edges, "\x40\x00\x00\x00\x00\x00\x00\x00", MixedEdges, "")
	f("StoredLabel(job)", func() (Column, error) { return c.StoredLabel("job") }, "own", "", "")
	f("Label(job)", func() (Column, error) { return c.Label("job") }, "own", "", "r0")
	f("Label(pod)", func() (Column, error) { return c.Label("pod") }, "", "p", "")
	f("Label(none)", func() (Column, error) { return c.Label("none") }, "", "", "")

	if got, want := c.LabelNames(), []string{"__res_job", "job", "pod"}; !slices.Equal(got, want) || c.First != 2 {
		t.Errorf("LabelNames = %v and First = %d, want %v and 2", got, c.First, want)
	}

	want := LiveSpans{[][]window.Span{nil, {span(0, 20)}, nil}, []uint16{1, 1, 2}}
	if got, err := c.LiveSpans(); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("LiveSpans = %v, %v, want %v", got, err, want)
	}
}

func TestReadEntries_SharesOnlyEqualEntries(t *testing.T) {
	var buffer []byte // reused, like a page of the file
	for number := range uint32(2 * len(recentEntries.slots)) {
		m := newMember(podMetric(number, "m", 100))
		buffer = m.append(append(buffer[:0], 1), new(Entry))

		var got [2][]Entry
		for i := range got {
			read := func(r *binread.Reader) { got[i] = readEntries(r) }
			if truncated := buffer[:len(buffer)-1]; decodeAll(truncated, read) == nil {
				t.Fatalf("readEntries(%x) = %v, want an error", truncated, got[i])
			}
			must(t, decodeAll(buffer, read))
		}

		if want := []Entry{m.Entry}; !slices.Equal(got[0], want) || &got[0][0] != &got[1][0] {
			t.Fatalf("readEntries(%x) twice = %v, want one shared copy of %v", buffer, got, want)
		}
	}
}

func TestChunk_RejectsAColumnThatDoesNotFit(t *testing.T) {
	c := chunkOf(t, podMetric(1, `m{a="x"}`, 0), podMetric(2, `m{a="y"}`, 0))
	for name, column := range map[string]Column{
		"too few entries":  {[]string{"x"}, []uint16{1}},
		"too many entries": {[]string{"x"}, []uint16{1, 1, 1}},
		"an unknown value": {[]string{"x"}, []uint16{1, 2}},
	} {
		if got, err := c.parseColumn(column.append(nil)); err == nil {
			t.Errorf("a column with %s is read as %v, want an error", name, got)
		}
	}
}
