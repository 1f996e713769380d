package salvage

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/storage"
)

// A delete with tokens is listed with the names of the cluster's series, and never with a token.
func TestLostDelete_HasNoToken(t *testing.T) {
	a, b := erasure.Token("a"), erasure.Token("b")
	f := func(want, selector string, nodes ...string) {
		t.Helper()
		suspect, err := newDeleteSuspect(storage.Deletion{Metric: selector, Nodes: nodes, Span: allOfM.Span})
		if err != nil {
			t.Fatal(err)
		}

		suspects := deleteSuspects{suspect}
		for _, key := range []seriesKey{{`m{user="a"}`, "a"}, {`m{user="a"}`, "n"}, {`m{user="c"}`, "n"}} {
			suspects.noteSurplus(key, allOfM.Span)
		}
		got := ""
		for _, e := range suspects.lost() {
			got += fmt.Sprint(e.Deletion.Metric, e.Deletion.Nodes)
		}
		if got != want {
			t.Errorf("the lost deletes for %s on %v are %s, want %s", selector, nodes, got, want)
		}
	}

	f(`m{user="a",*}[]`, `m{user="`+a+`",*}`)
	f(``, `m{user="`+b+`",*}`)
	f(`m{user="c"}[]`, `m{user!="`+a+`"}`)
	f(`m{*}[a]`, `m{*}`, a, b)
}
