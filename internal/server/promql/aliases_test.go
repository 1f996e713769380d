package promql

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestLabels_NodeSettings(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.add("lat", "a", begin, 1)
	s.add("lat", "b", begin, 1, 2)
	s.add(`own{node="n",pod="p"}`, "a", begin, 1)
	s.commit()
	e := Evaluator{Source: s.db, Now: time.Unix(s.now, 0), Tiers: s.tiers, SenderNodeLabel: "pod"}
	f := func(expression, want string) {
		t.Helper()
		r, err := e.Eval(t.Context(), expression, instant(60))
		if err != nil {
			t.Fatalf("%s: %v", expression, err)
		}
		if got := textOf(r); got != want {
			t.Errorf("%s = %s, want %s", expression, got, want)
		}
	}
	f(`increase(lat_count[1m])`, `{instance="a"} 1; {instance="b"} 2`)
	f(`increase(lat_count{pod!="a"}[1m])`, `{instance="b",pod="b"} 2`)
	f(`histogram_count(increase(lat{pod!="a"}[1m]))`, `{instance="b",node="b",pod="b"} 2`)
	f(`sum by (pod) (increase(lat_count[1m]))`, `{pod="a"} 1; {pod="b"} 2`)
	f(`max by (pod, instance) (increase(lat_count{node="a"}[1m]))`, `{instance="a",pod="a"} 1`)
	f(`sum without (pod) (increase(lat_count[1m]))`, `{} 3`)
	f(`sum by (pod) (increase(own_count{pod="p"}[1m]))`, `{pod="p"} 1`)
	e.SenderNodeLabel = NodeLabel
	f(`max by (node) (increase(own_count[1m]) or increase(lat_count[1m]))`, `{node="a"} 1; {node="b"} 2; {node="n"} 1`)
	e.SenderNodeLabel, e.PreferNodeLabel = InstanceLabel, true
	f(`increase(lat_count[1m])`, `{node="a"} 1; {node="b"} 2`)
	f(`histogram_count(increase(lat{instance="a"}[1m]))`, `{node="a"} 1`)
	f(`sum by (instance) (increase(lat_count{node="a"}[1m]))`, `{instance="a"} 1`)
}
