package salvage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// A lost delete is listed with the texts of the compared series, and selects the same of them as the original.
func TestLostDelete_IsRevealed(t *testing.T) {
	a, b := erasure.Token("a"), erasure.Token("b")
	f := func(want, selector string, nodes ...string) {
		t.Helper()
		d := storage.Deletion{Metric: selector, Nodes: nodes, Span: allOfM.Span}
		suspects := newDeleteSuspects()
		suspects.add(d.Hide())
		suspects.noteSeries(seriesKey{`m{user="spared"}`, "n"}, window.Span{})
		for _, key := range []seriesKey{{`m{user="a"}`, "a"}, {`m{user="a"}`, "n"}, {`m{user="cat"}`, "web-1"}} {
			suspects.noteSeries(key, allOfM.Span)
		}
		lost, err := suspects.lost()
		if err != nil {
			t.Fatal(err)
		}

		got := ""
		for _, e := range lost {
			got += fmt.Sprint(e.Deletion.Metric, e.Deletion.Nodes)
		}
		if got != want {
			t.Errorf("the lost deletes for %s on %v are %s, want %s", selector, nodes, got, want)
		}
	}

	f(`m{user="a",*}[]`, `m{user="`+a+`",*}`)
	f(``, `m{user="`+b+`",*}`)
	f(`m{user!="a"}[]`, `m{user!="`+a+`"}`)
	f(`m{user!="spared"}[]`, `m{user!="spared"}`)
	f(`m{*}[]`, `m{user!="`+b+`"}`)
	f(`m{*}[a]`, `m{*}`, a, b)

	f(`m{user=~"cat.*"}[web-*]`, `m{user=~"cat.*"}`, "web-*")
	f(``, `m{user=~"dog.*"}`)
	f(``, `m{*}`, "job-*")
	f("m{user=~\"cat|\u3401\"}[]", `m{user=~"cat|dog"}`)
	f(`m{*}[web-*]`, `m{*}`, "job-*", "web-*")
}
