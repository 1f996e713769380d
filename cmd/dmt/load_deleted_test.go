package main

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
)

func TestLoad_ResumesTheLoadOfADeletedFile(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	rows := slices.Repeat(randomRows("a", time.Hour, 1), 50)
	file := o.file(rows)
	o.load("m", len(rows), "", file)

	for _, isDeletedAgain := range []bool{false, true} {
		o.run("delete", "m", "--yes")
		o.cutOff(dmtv1connect.TrackerIngestProcedure, 2, file, "--again")
		if isDeletedAgain {
			o.run("delete", "m", "--yes")
		}

		o.run("load", file, "--metric", "m", fmt.Sprint("--again=", isDeletedAgain))
		o.load("m", 0, "", file)
		o.wantCount("m", len(rows))
	}
}

// Every other row is deleted, which takes more runs than a claim has.
func TestLoad_ScatteredRowsAreInDoubtAfterAnInterruption(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}

	rows := slices.Repeat([]string{randomRows("a", time.Hour, 1)[0], randomRows("b", time.Hour, 1)[0]}, 5000)
	file := o.file(rows)
	o.load("m", len(rows), "", file)
	o.run("delete", "m", "--node", "a", "--yes")
	o.load("m", len(rows)/2, "", file, "--again")

	o.run("delete", "m", "--node", "a", "--yes")
	o.cutOff(dmtv1connect.TrackerIngestProcedure, 1, file, "--again")
	o.load("m", 0, "may lack some", file, "--again")
}

func TestLoad_DeleteByPatternIsRecognised(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	a := randomRows("web-1", time.Hour, 1)
	file := o.file(a[:300], replaceInRows(a[300:], "/cart", "/pay"), randomRows("db-1", time.Hour, 2))

	o.load("m", 1200, "", file, "--label-column", "route")
	o.run("delete", `m{route=~"/ca.*"}`, "--node", "web-*", "--yes")
	o.load("m", 300, "", file, "--label-column", "route", "--again")
	o.wantCount("m", 1200)
}

func TestLoad_OtherValuesDoNotPassForDeletedOnes(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	file, other := o.file(randomRows("a", time.Hour, 1)), o.file(randomRows("a", time.Hour, 2))

	o.load(`m{job="a"}`, 600, "", file)
	o.load(`m{job="b"}`, 600, "", other)
	o.run("delete", `m{job="a"}`, "--yes")
	o.load(`m{job="b"}`, 0, "", other)
	o.load(`m{job="a"}`, 600, "", file, "--again")

	o.run("delete", `m{job="a"}`, "--yes")
	o.load(`m{job="a"}`, 600, "", o.file(randomRows("a", time.Hour, 3)))
	o.load(`m{job="a"}`, 0, "left out 600 rows", file)
}

func TestLoad_ExpiredRowsAreNotMissing(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := loadTest{t: t, addr: addr}
	old, recent := randomRows("a", 20*24*time.Hour, 1), randomRows("a", time.Hour, 2)

	o.load("m", 900, "", o.file(old, recent[:300]))
	o.run("retention", "limit", "m", "7d", "--yes")
	o.load("m", 300, "", o.file(old, recent))
}
