package promql

import (
	"fmt"
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestEval_NamesOfTheNode(t *testing.T) {
	s := storeOf(t, "plain", `kube{node="w"}`, `proxied{instance="db"}`, `both{instance="db",node="w"}`, `odd{exported_node="e",node="w",le="l"}`)
	f := func(expression, want string) {
		t.Helper()
		s.wantNoted(expression, instant(600), want, "")
	}
	f(`increase(plain_count[1m])`, `{instance="n"} 1`)
	f(`histogram_count(increase(plain[1m]))`, `{instance="n",node="n"} 1`)
	f(`increase(plain_count{node="n"}[1m]) / increase(plain_sum[1m])`, `{node="n"} 1`)
	f(`max without (instance) (increase(plain_count{node="n"}[1m]))`, `{} 1`)
	f(`max without (node) (increase(plain_count{instance="n"}[1m]))`, `{} 1`)
	f(`sum by (instance, node) (increase(plain_count[1m]))`, `{instance="n",node="n"} 1`)
	f(`label_replace(increase(plain_count[1m]), "host", "$1", "node", "(.*)")`, `{host="n",node="n"} 1`)

	f(`increase(kube_count{node="w"}[1m])`, `{instance="n",node="w"} 2`)
	f(`increase(kube_count{node="n"}[1m])`, ``)
	f(`sum by (node) (increase(kube_count[1m]))`, `{node="w"} 2`)
	f(`sum by (exported_node) (increase(kube_count{exported_node="w"}[1m]))`, `{exported_node="w"} 2`)
	f(`histogram_count(increase(kube[1m]))`, `{exported_node="w",instance="n",node="w"} 2`)
	f(`increase(kube_count{node="w"}[1m]) / on (instance) increase(plain_count[1m])`, `{instance="n"} 2`)

	f(`increase(proxied_count{instance="db"}[1m])`, `{instance="db",node="n"} 4`)
	f(`increase(both_count{dmt_node="n"}[1m])`, `{dmt_node="n",instance="db",node="w"} 8`)
	f(`increase(odd_count{exported_node="e",exported_le="l"}[1m])`, `{exported_le="l",exported_node="e",instance="n",node="w"} 16`)
}

func TestEval_ResourceLabels(t *testing.T) {
	s := storeOf(t, `lat{__res_job="cart",__res_unit="s"}`, `lat{__res_job="pay",__res_unit="s"}`, `lat{__res_job="cart",__res_unit="s",job="cron"}`,
		`lat`, `size{__res_job="pay",__res_unit="By"}`, `other{__res_node="rack"}`)
	f := func(expression, want string) {
		t.Helper()
		s.wantNoted(expression, instant(600), want, "")
	}
	f(`sum(increase(lat_count[1m]))`, `{} 15`)
	f(`increase(lat_count{job="cart"}[1m])`, `{instance="n",job="cart"} 1`)
	f(`sum by (job) (increase(lat_count[1m]))`, `{job="cart"} 1; {job="cron"} 4; {job="pay"} 2; {} 8`)
	f(`sum without (job) (increase(lat_count[1m]))`, `{instance="n"} 15`)
	f(`increase(size_count[1m]) / increase(lat_count[1m])`, `{instance="n",job="pay"} 8`)
	f(`increase(other_count{exported_node="rack"}[1m])`, `{exported_node="rack",instance="n"} 32`)
}

func TestEval_IgnoresDeadLabelSetsAndNodes(t *testing.T) {
	s := storeOf(t, `lat{pod="new"}`)
	for i := range 2 * window.MaxGlobs {
		s.add(fmt.Sprintf(`lat{l%d="old"}`, i), "n", begin-3*int64(window.Day), 1)
		s.add(`lat{pod="replaced"}`, fmt.Sprint("n", i), begin, 1)
	}
	s.want(`increase(lat_count{node=~"n\\d*"}[1m])`, instant(600), `{node="n",pod="new"} 1`)
}

func TestEval_GroupsByAllLabelsOfTheLongestMetric(t *testing.T) {
	labels := []window.Label{{Name: window.ResourcePrefix + "job", Value: "cart"}}
	for i := range window.MaxLabels {
		labels = append(labels, window.Label{Name: fmt.Sprint("l", i), Value: "v"})
	}
	metric, err := window.NewMetric("lat", labels...)
	if err != nil {
		t.Fatal(err)
	}
	storeOf(t, string(metric)).want(`count(increase(lat_count[1m]))`, instant(600), `{} 1`)
}
