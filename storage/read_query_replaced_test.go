package storage

import (
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestCompleteness_TellsReplacedNodesFromLostOnes(t *testing.T) {
	db := newCalendarFixture(t)
	now := window.Minute.Floor(epoch.Unix())
	cases := 0

	// Each sender is "node labels first last", with a value in every minute between those ages. The window has
	// the last 30 minutes.
	f := func(selector, want string, senders ...string) {
		t.Helper()
		cases++
		name := fmt.Sprint("m", cases)
		for _, sender := range senders {
			var node, labels string
			var first, last int64
			if _, err := fmt.Sscan(sender, &node, &labels, &first, &last); err != nil {
				t.Fatal(err)
			}
			for age := first; age >= last; age-- {
				db.ingest(newDelta(name+strings.NewReplacer("'", `"`, "{}", "").Replace(labels), node, now-60*age, 1))
			}
		}

		c := completenessOf(t, db.DB, window.Query{Metric: window.Metric(name + selector), Span: window.Span{From: now - 1800, To: now}})
		count, named := c.Lost()
		got := fmt.Sprint(c.Missing, " missing, lost ", lists.Map(named, func(n window.MissingNode) string { return n.Node }))
		if got != want || count != len(named) || len(c.MissingNodes) != c.Missing {
			t.Errorf("%q gives %s and %+v, want %s", senders, got, c, want)
		}
	}
	const all = "{*}"

	// roll-outs: with an overlap, after a pause, twice in a row, and to fewer nodes
	f(all, "2 missing, lost []", "a {job='s'} 70 42", "b {job='s'} 70 40", "x {job='s'} 45 1", "y {job='s'} 20 1")
	f(all, "2 missing, lost []", "a {job='s'} 70 50", "x {job='s'} 50 40", "y {job='s'} 40 1")
	f(all, "3 missing, lost [a]", "a {job='s'} 70 42", "b {job='s'} 70 41", "c {job='s'} 70 40", "x {job='s'} 41 1", "y {job='s'} 40 1")
	f(`{code="500",*}`, "1 missing, lost []", "a {code='500',job='s'} 70 40", "x {code='200',job='s'} 40 1")

	// A slow roll-out, and one node that is replaced beside an old one.
	f(all, "3 missing, lost []", "a {job='s'} 90 55", "b {job='s'} 90 47", "c {job='s'} 90 39", "x {job='s'} 59 1", "y {job='s'} 51 1", "z {job='s'} 43 1")
	f(all, "1 missing, lost []", "a {job='s'} 70 40", "b {job='s'} 70 1", "x {job='s'} 41 1")

	// A scale-up hides no loss, whatever roll-outs there are at other times.
	f(all, "1 missing, lost [a]", "a {job='s'} 70 40", "b {job='s'} 70 1", "x {job='s'} 42 1")
	f(all, "1 missing, lost [a]", "a {job='s'} 70 40", "b {job='s'} 70 20", "x {job='s'} 45 20", "y {job='s'} 22 1", "z {job='s'} 22 1")
	f(all, "3 missing, lost [x]", "a {job='s'} 90 55", "b {job='s'} 90 55", "x {job='s'} 58 35", "y {job='s'} 58 1", "z {job='s'} 40 1")

	// losses: alone, beside another service's roll-out, and before a roll-out within the window
	f(all, "1 missing, lost [a]", "a {job='s'} 70 40", "b {job='s'} 70 1")
	f(all, "2 missing, lost [a]", "a {job='s'} 70 40", "b {job='t'} 70 45", "x {job='t'} 45 1", "y {job='t'} 40 1")
	f(all, "1 missing, lost [a]", "a {job='s'} 70 40", "b {job='s'} 70 10", "x {job='s'} 10 1")
	f(all, "1 missing, lost [a]", "a {job='s'} 70 40", "a {job='t'} 70 40", "x {job='s'} 40 1")
	f(all, "2 missing, lost [x]", "a {job='s'} 70 50", "x {job='s'} 50 40", "b {job='s'} 70 1")

	// Nodes that are no successors: of an earlier scale-up, as young as the lost one, old with a new label
	// set, gone themselves, and without a service.
	f(all, "1 missing, lost [a]", "a {job='s'} 80 35", "x {job='s'} 50 1")
	f(all, "1 missing, lost [a]", "a {job='s'} 45 40", "b {job='s'} 44 1")
	f(`{code="500",*}`, "1 missing, lost [a]", "a {code='500',job='s'} 70 40", "b {code='200',job='s'} 70 1", "b {code='500',job='s'} 40 1")
	f(`{code="500",*}`, "1 missing, lost [a]", "a {code='500',job='s'} 70 50", "x {code='200',job='s'} 50 40")
	f(all, "1 missing, lost [a]", "a {} 70 40", "x {} 40 1")
}
