package storage

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestExclusions_RecordDeletesFromFormat7(t *testing.T) {
	for format, want := range map[ClusterFormat]int{ClusterFormat6: 0, ClusterFormat7: 1} {
		db := newLiveDB(t, format, window.ForeverTiers())
		db.apply(marked(0, 0, Marked{Deltas: []Delta{newDelta("m", "x", 100, 1)}}))
		for _, node := range []string{"x", "unknown"} {
			db.apply(&Entry{Kind: KindDelete, Deletion: &Deletion{Metric: "m", Nodes: []string{node}, Span: allTime}})
		}
		end := db.appliedState.clockMs/10_000*10 + 10
		db.checkAcrossRestart(func() {
			got := db.Exclusions("m")
			if len(got) != want || want > 0 && (got[0].Nodes[0] != "x" || got[0].Span != spanOf(100, end)) || len(db.Exclusions("other")) > 0 {
				t.Errorf("format %d: Exclusions = %v, want %d of node x, from 100 to %d", format, got, want, end)
			}
		})
	}
}

func TestDeleteHistory_Encoding(t *testing.T) {
	s := state{pastDeletes: deleteHistory{{Metric: "m", Nodes: []string{"x"}, Span: spanOf(10, 30)}}}
	if got, want := hex.EncodeToString(slices.Concat(s.optionalSections()[2:10]...)),
		"000000000000000000"+"01"+"016d"+"1414"+"010178"; got != want {
		t.Errorf("the optional fields are %s, want %s", got, want)
	}
}

func TestDeleteHistory_WidensBeforeItForgets(t *testing.T) {
	long := strings.Repeat("v", 100)
	deletes := testenv.Rounds(700, 2000) // their names alone exceed maxDeleteHistoryBytes
	h := deleteHistory{{Metric: "first", Span: allTime}}
	for i := range deletes {
		h = h.withDelete(Deletion{Metric: fmt.Sprintf(`m{a="%s%d"}`, long, i), Span: spanOf(10+int64(i), 5000)})
	}
	if h[0].Metric != "first" || h[1].Metric != "m{*}" || h[1].Span != spanOf(10, 5000) {
		t.Errorf("the history begins with %v, want first, and m{*} from 10 to 5000", h[:2])
	}
	for i := range deletes {
		h = h.withDelete(Deletion{Metric: fmt.Sprint(long, i), Span: allTime})
	}
	if size := len(h.append(nil)); size > maxDeleteHistoryBytes || h[len(h)-1].Metric != fmt.Sprint(long, deletes-1) {
		t.Errorf("the history has %d bytes and ends with %v, want at most %d and the last delete", size, h[len(h)-1], maxDeleteHistoryBytes)
	}
}

func TestDeleteHistory_KnowsItsEncodedLength(t *testing.T) {
	var h deleteHistory
	for _, d := range []Deletion{
		{Metric: "m", Span: spanOf(0, 10)},
		{Metric: strings.Repeat("m", 128), Span: allTime},
		{Metric: "m", Nodes: []string{"x", strings.Repeat("y", 200)}, Span: spanOf(64, 192)},
		{Metric: "m", Nodes: slices.Repeat([]string{"x"}, 128), Span: spanOf(-65, 0)},
	} {
		h = append(h, d)
		if got, want := h.encodedBytes(), len(h.append(nil)); got != want {
			t.Errorf("encodedBytes of %d deletes = %d, want %d", len(h), got, want)
		}
	}
}

func (h deleteHistory) append(b []byte) []byte {
	for i := range h {
		b = h[i].append(b)
	}
	return b
}

func TestDeleteHistory_EarlierTimeDisplacesNoDelete(t *testing.T) {
	var h, want deleteHistory
	for i := range 500 { // the first entries fit, but not all second ones
		d := Deletion{Metric: fmt.Sprint(strings.Repeat("m", 100), i), Span: spanOf(10, 20)}
		want = append(want, d)
		h = h.withDelete(d).withEarlierTime(Deletion{Metric: d.Metric, Span: spanOf(allTime.From, 10)})
	}

	first := slices.DeleteFunc(slices.Clone(h), isEarlierTime)
	if len(first) != len(want) || !isEarlierTime(h[len(h)-1]) || h.encodedBytes() > maxDeleteHistoryBytes {
		t.Errorf("the history has %d of %d deletes in %d bytes, and ends with %v", len(first), len(want), h.encodedBytes(), h[len(h)-1])
	}
}

// Two node patterns can leave the same text when their words are hidden.
func TestDeleteHistory_WidensOnlyDeletesOfTheSameNodes(t *testing.T) {
	hidden := func(selector, pattern string) Deletion {
		d := Deletion{Metric: selector, Nodes: []string{pattern}, Span: spanOf(10, 20)}
		return d.Hide(func(text string) string { return text })
	}

	want := deleteHistory{hidden(`m{a=~"abc.*"}`, "web-*"), hidden("m{*}", "job-*")}
	h := want[:1]
	for i := range 300 { // their values alone exceed maxDeleteHistoryBytes
		h = h.withDelete(hidden(fmt.Sprintf(`m{a=~"%0250d"}`, i), "job-*"))
	}
	if !h[0].Equal(want[0]) || !h[1].Equal(want[1]) {
		t.Errorf("the history begins with %v, want %v", h[:2], want)
	}
}
