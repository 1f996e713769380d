package main

import (
	"slices"
	"testing"
	"time"
)

func TestLoad_StoresADeletedFileOnceMore(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, b := randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2)

	o.load("m", 600, "", o.file(b))
	o.load("m", 400, "", o.file(a[:400]))
	o.load("m", 200, "", o.file(a))

	for _, rows := range [][]string{a, a, slices.Concat(a[:500], a[501:])} {
		o.run("delete", "m", "--node", "a", "--yes")
		o.load("m", len(rows), "", o.file(rows))
		o.load("m", 0, "", o.file(rows))
	}
}

func TestLoad_RefusesAPartlyDeletedFile(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	a, b := randomRows("a", time.Hour, 1), randomRows("b", time.Hour, 2)
	first, grown := o.file(a, b[:300]), o.file(a, b)

	o.load("m", 900, "", first)
	o.run("delete", "m", "--node", "a", "--yes")
	o.load("m", 0, "lacks at least 600 of the 900 values", first)
	o.load("m", 0, "lacks at least 600 of the 900 values", grown, "--allow-overlap")
	o.load("m", 300, "", grown, "--judge-new-rows")

	o.run("delete", "m", "--node", "b", "--yes")
	o.load("m", 1200, "", grown, "--again")
	o.load("m", 0, "", grown)
}

func TestLoad_ExpiredRowsAreNotMissing(t *testing.T) {
	t.Parallel()
	addr, _ := startSkewedServer(t)
	o := overlapTest{t: t, addr: addr}
	old, recent := randomRows("a", 20*24*time.Hour, 1), randomRows("a", time.Hour, 2)

	o.load("m", 900, "", o.file(old, recent[:300]))
	o.run("retention", "limit", "m", "7d", "--yes")
	o.load("m", 300, "", o.file(old, recent))
}
