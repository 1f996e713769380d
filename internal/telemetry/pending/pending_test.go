package pending

import (
	"encoding/hex"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"

	"github.com/klauspost/compress/snappy"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
)

const ms = 1_000_000

var inf = math.Inf(1)

func testSeries(node string) Series {
	key := stream.Key{1, 2}
	id := stream.Identity{Key: key, LegacyKey: key, Sender: &stream.Sender{ID: 3}, Group: 4, OwnsSeries: true}
	return Series{Metric: "lat", Node: node, Stream: id, Replica: 5}
}

func fold(t *testing.T, records [][]byte) []*Histogram {
	t.Helper()
	var l List
	for _, r := range records {
		if err := l.Apply(r); err != nil {
			t.Fatal(err)
		}
	}
	return l.Histograms()
}

// pinnedItems has an item of each kind.
var pinnedItems = strings.Join([]string{
	"10" + "01020000000000000000000000000000" + "0000000000000003" + "00000004" + "0000000000000005" + "01" + "036c6174" + "0161",
	"01" + "d10f" + "01" + "00",
	"02" + "01" + "13" + "c801" + "4000000000000000" +
		"01fff0000000000000" + "3fe0000000000000" + "083ff0000000000000" + "0e" + "124000000000000000" + "1c7ff0000000000000" + "04",
	"02" + "e701" + "04" + "08" + "10",
	"03" + "01",
	"05" + "09000000000000000000000000000000" + "1e",
	"04",
}, "")

func TestWriter_PinsTheRecord(t *testing.T) {
	var w Writer
	n := w.AddSeries(new(testSeries("a")))
	w.SetHistory(n, History{FirstSampleAt: 1000 * ms, MayBeOlder: true})
	w.AddScrape(n, &Scrape{Start: 900 * ms, At: 1000 * ms, HasDisagreement: true, MaxDifference: 2, Samples: []Sample{
		{Edge: -inf, Value: 0.5}, {Edge: 1, Value: 7}, {Edge: 2, IsStale: true}, {Edge: inf, Value: 9, IsCount: true},
	}})
	w.AddScrape(n, &Scrape{At: 1015 * ms, Samples: []Sample{{Edge: 1, Value: 8}}})
	w.DropScrapes(n, 1015*ms)
	w.SetSibling(n, stream.Key{9}, 1000*ms)
	w.DropScrapes(n, 0)

	records := w.TakeRecords()
	items, err := snappy.Decode(nil, records[0][1:])
	if got := hex.EncodeToString(items); records[0][0] != 1 || got != pinnedItems {
		t.Errorf("version %d with the items %s, %v, want version 1 with %s", records[0][0], got, err, pinnedItems)
	}
	if left := fold(t, records); len(left) > 0 {
		t.Errorf("Histograms = %v, want none", left)
	}
}

func TestList_MergesTheItemsOfSeveralRecords(t *testing.T) {
	var w Writer
	done, n := w.AddSeries(new(testSeries("done"))), w.AddSeries(new(testSeries("a")))
	w.AddScrape(done, &Scrape{At: 10 * ms})
	w.AddScrape(n, &Scrape{At: 20 * ms, Samples: []Sample{{Edge: 2, Value: 5}, {Edge: inf, Value: 6, IsCount: true}}})
	w.AddScrape(n, &Scrape{At: 10 * ms})
	records := w.TakeRecords()

	history := History{FirstSampleAt: 10 * ms, MayBeOlder: true, LastConflictAt: 5 * ms}
	w.SetHistory(n, history)
	w.AddScrape(n, &Scrape{Start: ms, At: 20 * ms, HasDisagreement: true, MaxDifference: 1, Samples: []Sample{
		{Edge: -inf, Value: -3}, {Edge: 1, IsStale: true}, {Edge: inf, Value: 1 << 60},
	}})
	w.DropScrapes(n, 20*ms)
	w.SetSibling(done, stream.Key{9}, 30*ms)
	w.DropScrapes(done, 0)

	want := &Histogram{Series: testSeries("a"), History: history, Siblings: map[stream.Key]int64{{9}: 30 * ms}}
	want.Scrapes = []Scrape{{Start: ms, At: 20 * ms, HasDisagreement: true, MaxDifference: 1, Samples: []Sample{
		{Edge: -inf, Value: -3}, {Edge: 1, IsStale: true}, {Edge: 2, Value: 5}, {Edge: inf, Value: 1 << 60},
	}}}
	if got := fold(t, append(records, w.TakeRecords()...)); len(got) != 1 || !reflect.DeepEqual(got[0], want) {
		t.Errorf("Histograms = %+v, want only %+v", got, want)
	}
}

func TestWriter_CutsLargeRecords(t *testing.T) {
	const numSeries = 10_000
	var w Writer
	for i := range numSeries {
		w.AddScrape(w.AddSeries(new(testSeries(fmt.Sprint(i)))), &Scrape{At: ms, Samples: []Sample{{Edge: 1}}})
	}

	records := w.TakeRecords()
	if got := fold(t, records); len(got) != numSeries || Size(records[0]) > recordBytes+100 {
		t.Errorf("%d histograms, and a first record of %d bytes, want %d and about %d", len(got), Size(records[0]), numSeries, recordBytes)
	}
}

func TestList_RejectsInvalidRecords(t *testing.T) {
	for _, record := range [][]byte{nil, {2, 0}, {version}, {version, 5, 0}, {version, 0xff, 0xff, 0xff, 0x7f}} {
		if err := new(List).Apply(record); err == nil {
			t.Errorf("Apply(%x) = nil, want an error", record)
		}
	}
}

// FuzzList checks that the result of any items can be written again without a change.
func FuzzList(f *testing.F) {
	items, _ := hex.DecodeString(pinnedItems) // TestWriter_PinsTheRecord checks the text
	for n := range items {
		f.Add(items[:n])
	}
	f.Add([]byte{0x14})

	rewrite := func(histograms []*Histogram) [][]byte {
		var w Writer
		for _, h := range histograms {
			n := w.AddSeries(&h.Series)
			w.SetHistory(n, h.History)
			for _, sc := range h.Scrapes {
				w.AddScrape(n, &sc)
			}
		}
		return w.TakeRecords()
	}
	f.Fuzz(func(t *testing.T, items []byte) {
		var l List
		_ = l.applyItems(items) // the items before an error must be valid too
		first := rewrite(l.Histograms())
		if second := rewrite(fold(t, first)); !reflect.DeepEqual(first, second) {
			t.Errorf("the records %x become %x", first, second)
		}
	})
}
