package dataset

import (
	"math"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestLoadSets_GeneratesTheShapesOfTheRealData(t *testing.T) {
	testenv.Long(t)
	measured := map[string]struct {
		nodes                       int
		negative, zero, median, max float64
	}{
		"flight_delays":   {220, 0.486, 0.039, 0, 522},
		"nab_system":      {31, 0, 0.09, 43.8, 8.6e8},
		"quake_magnitude": {12, 0.026, 0.007, 1.2, 6.4},
		"seattle_rtt":     {99, 0, 0.006, 0.22, 90.5},
		"weblog_bytes":    {1674, 0, 0, 12_292, 6.9e7},
	}
	sets, err := loadSets(t.TempDir())
	if err != nil || len(sets) != len(measured) {
		t.Fatalf("loadSets = %d sets, %v, want %d", len(sets), err, len(measured))
	}
	for _, s := range sets {
		f := func(statistic string, got, want, factor float64) {
			t.Helper()
			if got < want/factor || got > want*factor {
				t.Errorf("%s: %s = %v, want %v within a factor of %v", s.Name, statistic, got, want, factor)
			}
		}
		var negative, zero float64
		for _, r := range s.Rows {
			if math.Signbit(r.Value) {
				negative++
			} else if r.Value == 0 {
				zero++
			}
		}
		want, global := measured[s.Name], s.Summaries[0]
		f("nodes", float64(len(groupByNode(s.Rows))-1), float64(want.nodes), 1)
		f("share of negative values", negative/float64(global.Count), want.negative, 2)
		f("share of zeros", zero/float64(global.Count), want.zero, 2)
		f("median", global.Lower, want.median, 1.5)
		f("maximum", global.Max, want.max, 10)
	}
	if !reflect.DeepEqual(setModels[0].generate(), sets[0]) {
		t.Error("generating a set twice gives different results")
	}
}

// The summaries of the real data were computed by another program.
func TestSummarize_ReproducesTheSummaries(t *testing.T) {
	testenv.Long(t)
	Each(t, func(t *testing.T, s *Set) {
		byNode := groupByNode(s.Rows)
		for i := 0; i < len(s.Summaries); i += 20 {
			want := s.Summaries[i]
			if got := summarize(byNode[want.Node], Summary{Scope: want.Scope, Node: want.Node, From: want.From, To: want.To}); got != want {
				t.Errorf("summarize = %+v, want %+v", got, want)
			}
		}
	})
}

func TestReadSet_RoundTripsAndRejectsDamage(t *testing.T) {
	rows := []Row{{10, "a", 7}, {10, "b", -0.1}, {19, "a", 1e9}, {19, "b", 2}, {20, "a", 3}}
	name := setModels[0].name
	dir := filepath.Dir((&Set{Name: name, Rows: rows}).File(t))
	if _, err := loadSets(dir); err == nil {
		t.Error("loadSets succeeds with rows but no summaries")
	}
	read := func(summaries string) (*Set, error) {
		if err := os.WriteFile(filepath.Join(dir, name+summariesSuffix), []byte(summaries), 0o600); err != nil {
			t.Fatal(err)
		}
		return readSet(dir, name)
	}
	want := []Summary{summarize(rows, Summary{Scope: "window", Node: AllNodes, From: 10, To: 20})}
	s, err := read(summariesHeader + "\nwindow,*,10,20,4,-0.1,1e9,2,7\n")
	if err != nil || !slices.Equal(s.Rows, rows) || !slices.Equal(s.Summaries, want) {
		t.Errorf("readSet = %+v, %v, want %+v and %+v", s, err, rows, want)
	}
	for _, bad := range []string{"", summariesHeader, summariesHeader + "\nwindow,*", summariesHeader + "\nwindow,*,10,20,4,x,1,1,1"} {
		if _, err := read(bad); err == nil {
			t.Errorf("readSet accepts the summaries %q", bad)
		}
	}
}
