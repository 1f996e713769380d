package main

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// loadWithInvalidRows loads rows, after appending " xA", " xB" and so on to some. It returns the file of rejected rows.
func (o loadTest) loadWithInvalidRows(metric string, rows []string, invalid ...int) string {
	o.t.Helper()
	rows = slices.Clone(rows)
	for n, i := range invalid {
		rows[i] = strings.Replace(rows[i], "\n", " x"+string(rune('A'+n))+"\n", 1)
	}

	name := o.file(rows)
	o.load(metric, len(rows)-len(invalid), "rows as invalid", name)
	return name + ".rejected.csv"
}

// edit replaces the matches of a pattern in a file, and returns its name.
func (o loadTest) edit(name, pattern, replacement string) string {
	o.t.Helper()
	text, err := os.ReadFile(name)
	if err == nil {
		err = os.WriteFile(name, regexp.MustCompile(pattern).ReplaceAll(text, []byte(replacement)), 0o600)
	}
	if err != nil {
		o.t.Fatal(err)
	}
	return name
}

func TestLoad_CorrectedRowsCountOnceInAnyRound(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	rows := randomRows("a", time.Hour, 1)

	rejected := o.loadWithInvalidRows("m", rows, 0, 50, 80, 90)
	o.load("m", 1, "skipped 3 of 4", o.edit(rejected, " xC", ""))
	o.load("m", 1, "skipped 2 of 4", o.edit(rejected, " xA", ""))

	again := o.edit(rejected+".rejected.csv", " x[AB]", "")
	o.load("m", 1, "skipped 2 of 7", o.edit(rejected, " xB", ""), again)
	o.load("m", 0, "skipped 1 of 3", again)
	o.load("m", 1, "", o.edit(rejected, " xD", ""))
	o.load("m", 0, "", rejected)
	o.load("m", 0, "covers 4 rows", o.edit(rejected, `,/cart,`, ",/cart,1"))

	rejected = o.edit(o.loadWithInvalidRows("bare", rows, 10, 50), `# line.*\n`, "")
	o.load("bare", 1, "skipped 1 of 2", o.edit(rejected, " xB", ""))
	o.load("bare", 0, "covers", o.edit(rejected, " xA", ""))
}

func TestLoad_RefusesCorrectedRowsWithTheirCorrectedOriginal(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	rows := randomRows("a", time.Hour, 1)
	original := o.file(rows)

	rejected := o.edit(o.loadWithInvalidRows("m", rows, 50), " xA", "1")
	o.load("beside", 0, "covers", original, rejected)
	o.load("beside", 0, "covers", rejected, original, "--check")
	o.load("after", 600, "", original)
	o.load("after", 0, "covers", rejected)
	o.load("uncorrected", 600, "skipped 1 of 601", strings.TrimSuffix(rejected, ".rejected.csv"), rejected)

	o.run("delete", "m", "--yes")
	o.load("m", 600, "", original)
	o.load("m", 0, "covers", rejected)

	// With only its last row corrected, the original seems to have grown.
	rejected = o.edit(o.loadWithInvalidRows("last", rows, 599), " xA", "")
	o.load("last", 1, "", original)
	o.load("last", 0, "covers", rejected)

	rejected = o.edit(o.loadWithInvalidRows("last2", rows, 599), " xA", "1")
	o.load("last2", 1, "", rejected)
	o.load("last2", 0, "covers", original)
}

func TestLoad_DeletedCorrectionsAreNotCalledLoaded(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	rejected := o.edit(o.loadWithInvalidRows("m", randomRows("a", time.Hour, 1), 50), " xA", "")
	o.load("m", 1, "", rejected)
	o.run("delete", "m", "--yes")
	o.load("m", 599, "skipped 1 of 600", strings.TrimSuffix(rejected, ".rejected.csv"), "--again")
	o.load("m", 0, "--again loads them", rejected)
	o.load("m", 1, "", rejected, "--again")
}
