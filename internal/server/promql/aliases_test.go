package promql

import (
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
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

func TestNames_OldSpellings(t *testing.T) {
	s := newStore(t, window.ForeverTiers())
	s.add(`gr__e{stra_e="x"}`, "a", begin, 1)
	s.add(`gr_uf6__udf_e{__res_unit="s",stra_udf_e="x"}`, "a", begin+120, 1, 2)
	s.add(`lat{stra_e="x"}`, "a", begin, 1)
	s.add(`lat{stra_udf_e="x"}`, "a", begin+120, 1, 2)
	for _, name := range []string{"b_ue4_r", "b_uf6_r", "t_ufc_r", "gr__e_other"} {
		s.add(name, "a", begin+120, 1)
	}
	s.add("t_ufc_r", "a", begin-3*86400, 1)
	s.add("t_r", "a", begin, 1)
	for _, name := range []string{"gr__e", "lat"} {
		sum := "sum by (stra_e) (increase(" + name + `_count{stra_e="x"}`
		s.wantNoted(sum+"[1m]))", instant(60), `{stra_e="x"} 1`, "")
		s.wantNoted(sum+"[1m]))", instant(180), `{stra_e="x"} 2`, "")
		s.wantNoted(sum+"[3m]))", instant(180), `{stra_e="x"} 1`, "may continue as")
	}
	s.want(`increase(gr__e_seconds_count[1m])`, instant(180), `{instance="a",stra_udf_e="x"} 2`)
	s.want(`sum without (stra_e) (increase(lat_count[1m]))`, instant(180), `{instance="a"} 2`)
	s.wantNoted(`sum(increase(gr__e_other_count[1m]))`, instant(180), `{} 1`, "")
	s.wantNoted(`sum(increase(gr__e_other_count[3m]))`, instant(180), `{} 1`, "")
	s.wantNoted(`increase(b_r_count[1m])`, instant(180), "", "there is no metric")
	s.want(`increase(t_r_count[1m])`, instant(180), "")

	ctx := storage.VisibleNames(t.Context(), func(name string) bool { return name == "gr__e" })
	r, err := Evaluator{Source: s.db, Now: time.Unix(s.now, 0), Tiers: s.tiers}.Eval(ctx, `increase(gr__e_count[1m])`, instant(180))
	if err != nil || textOf(r) != "" {
		t.Errorf("with a token for the old name: %+v, %v, want no series", r, err)
	}
}
