package stream

import (
	"flag"
	"os"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

var update = flag.Bool("update", false, "rewrite the scoreboard")

const scoreboardPath = "testdata/scoreboard.txt"

// Any change of the rules shows all its effects in the diff of the scoreboard. With other seeds,
// the test only logs the table.
func TestScoreboard_MatchesTheCommittedTable(t *testing.T) {
	testenv.Long(t)
	// A row needs all its histories, so the quick run compares only every sixth row, from a random start.
	stride := uint64(testenv.Rounds(6, 1))
	if *update || hasOtherSeeds() {
		stride = 1
	}
	offset := testenv.Seed(t) % stride
	isSelected := func(row int) bool { return uint64(row)%stride == offset }

	var scores []*streamtest.Score
	t.Run("kinds", func(t *testing.T) {
		row := 0 // the header
		for _, class := range streamtest.Classes {
			for _, kind := range class.Kinds {
				row++
				if !isSelected(row) {
					continue
				}

				score := class.NewScore(kind)
				scores = append(scores, score)
				t.Run(kind.Name, func(t *testing.T) {
					t.Parallel()
					fillScore(t, class, kind, score)
				})
			}
		}
	})

	got := streamtest.FormatScores(scores)
	if hasOtherSeeds() {
		t.Logf("\n%s", got)
		return
	}
	if *update {
		if err := os.WriteFile(scoreboardPath, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}

	table, err := os.ReadFile(scoreboardPath)
	if err != nil {
		t.Fatal(err)
	}
	var want strings.Builder
	for row, line := range strings.SplitAfter(string(table), "\n") {
		if row == 0 || isSelected(row) {
			want.WriteString(line)
		}
	}

	if got == want.String() {
		return
	}
	t.Errorf("the scoreboard has changed; run the test with -update, and review the diff of %s", scoreboardPath)
	for row := range strings.Lines(got) {
		if !strings.Contains(want.String(), row) {
			t.Log(row)
		}
	}
}

// fillScore sends the histories of a kind. The protocols take turns.
func fillScore(t *testing.T, class streamtest.Class, kind streamtest.Kind, score *streamtest.Score) {
	forms := sampleForms
	if !class.HasStartTimes {
		forms = sampleForms[:3]
	}

	// The rules fail an honest sender only by a rare chance.
	histories := *historySeeds
	if class.Name == "honest" {
		histories *= 3
	}

	for i := range histories {
		seed := *firstHistory + i
		h, form := kind.History(seed), forms[seed%uint64(len(forms))]
		in := ingest(t, h, form, class.Since)
		isWithin := score.Add(h, form.isClassic, in.counted, in.hasProblem)
		if testing.Verbose() && (!isWithin || in.hasProblem && class.Name == "healthy") {
			t.Logf("seed %d, %s: %d of %d values are counted; points: %v", seed, form.name, in.counted, h.NewValues(), in.log)
		}
	}
}
