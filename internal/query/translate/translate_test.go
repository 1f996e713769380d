package translate

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

func describe(q Query) string {
	words := []string{q.Selector()}
	for _, p := range q.Parameters() {
		words = append(words, p.Name+"="+p.Value)
	}
	if q.Top > 0 {
		words = append(words, fmt.Sprint("top=", q.Top))
	}
	if q.Approximate {
		words = append(words, "approximate")
	}
	return strings.Join(words, " ")
}

var translations = []struct{ text, want string }{
	{`x`, `x`},
	{`x{route="/pay"}`, `x{route="/pay"}`},
	{`x{route="/pay",*}`, `x{route="/pay"}`},
	{`x{route=/pay,job=a}`, `x{job="a",route="/pay"}`},
	{` x { route = 'a"b', } `, `x{route="a\"b"}`},
	{"x{route=~`/a\\.b`}", `x{route=~"/a\\.b"}`},
	{`x{route=~"/a\.b"}`, `x{route=~"/a\\.b"}`},
	{`{__name__="x",a!="b"}`, `x{a!="b"}`},
	{`{"http.duration","http.route"="/"}`, `http_duration{http_route="/"}`},
	{`http.duration`, `http_duration`},
	{`x[5m]`, `x last=5m`},
	{`x[1h] offset 1d`, `x last=1h offset=1d`},
	{`x{quantile="0.99"}`, `x quantiles=0.99`},
	{`x_bucket{le="0.3"}`, `x at_most=0.3`},
	{`x_bucket{le="+Inf"}`, `x`},
	{`x_bucket{le=~"1|2"}`, `x approximate`},
	{`x{le="1"}`, `x{le="1"}`},
	{`x_sum`, `x stats=sum`},
	{`_sum`, `_sum`},
	{`rate(x_count[5m])`, `x last=5m`},
	{`x_sum/x_count`, `x stats=mean`},
	{`sum by (a) (rate(x_sum[1m])) / sum by (a) (rate(x_count[1m]))`, `x stats=mean group_by=a last=1m`},
	{`rate(x_sum[1m]) / rate(y_count[1m])`, `x stats=sum last=1m approximate`},
	{`sum(rate(x_bucket{le="1"}[5m])) / sum(rate(x_count[5m]))`, `x at_most=1 last=5m`},
	{`x_sum{a="1",b="2"} / x_count{b="2",a="1"}`, `x{a="1",b="2"} stats=mean`},
	{`sum by (a, le) (x_bucket{le="1"}) / sum by (a) (x_count)`, `x at_most=1 group_by=a`},
	{`sum(rate(x_sum{code="500"}[5m]))/sum(rate(x_count[5m]))`, `x{code="500"} stats=sum last=5m approximate`},
	{`x_bucket{le="1"} / x_count{a="1"}`, `x at_most=1 approximate`},
	{`rate(x_sum[5m]) / rate(x_count[1h])`, `x stats=sum last=5m approximate`},
	{`x_sum / x_count offset 1d`, `x stats=sum approximate`},
	{`rate(x_sum[5m]) / increase(x_count[5m])`, `x stats=sum last=5m approximate`},
	{`sum by (a) (x_sum) / sum(x_count)`, `x stats=sum group_by=a approximate`},
	{`sum by (a) (x_sum) / sum by (b) (x_count)`, `x stats=sum group_by=a approximate`},
	{`sum(x_sum / x_count)`, `x stats=sum approximate`},
	{
		`histogram_quantile(0.99, sum by (le, route) (rate(x_bucket{job="a"}[5m])))`,
		`x{job="a"} quantiles=0.99 group_by=route last=5m`,
	},
	{
		"histogram_quantile(.9,\n\tSUM(rate(x_bucket{job=~\"$job\"}[$__rate_interval])) BY (instance, le)\n)",
		`x quantiles=0.9 by=node last=5m approximate`,
	},
	{`histogram_quantile(99.9, rate(item_count[5m]))`, `item_count quantiles=0.999 last=5m`},
	{`histogram_quantile(1000, x)`, `x`},
	{`histogram_quantile($q, x)`, `x approximate`},
	{`1000 * histogram_quantile(0.5, x) > 3`, `x quantiles=0.5 approximate`},
	{`topk(3, histogram_quantile(0.9, sum by (a) (x)))`, `x quantiles=0.9 group_by=a top=3`},
	{`sum without (pod) (x)`, `x approximate`},
	{`histogram_avg(rate(x[5m]))`, `x stats=mean last=5m`},
	{`histogram_sum(x)`, `x stats=sum`},
	{`histogram_fraction(0, 0.2, x)`, `x at_most=0.2`},
	{`histogram_fraction(0.1, 0.2, x)`, `x at_most=0.2 approximate`},
	{`histogram_fraction(x)`, `x approximate`},
	{`max_over_time(x[1h])`, `x quantiles=1 last=1h`},
	{`min_over_time(x[1h])`, `x quantiles=0 last=1h`},
	{`deriv(x[1h])`, `x last=1h approximate`},
	{`x{instance="web-1:80"}`, `x nodes=web-1:80`},
	{`x{node="w[1]"}`, `x nodes=w\[1]`},
	{`x{instance=~"(web-.*|db\\.[1-3].)",node!="web-2"}`, `x nodes=web-* nodes=db.[1-3]? exclude=web-2`},
	{`x{instance!=""}`, `x`},
	{`x{instance=""}`, `x approximate`},
	{`x{instance=~"a+"}`, `x approximate`},
	{`x{instance="a",node="b"}`, `x nodes=a approximate`},
}

func TestPromQL_FindsTheQuery(t *testing.T) {
	for _, c := range translations {
		q, ok := PromQL(c.text)
		if got := describe(q.ResolveNodes(nil)); !ok || got != c.want {
			t.Errorf("PromQL(%q) = %s, %t, want %s", c.text, got, ok, c.want)
		}
	}
}

func TestPromQL_RejectsOtherTexts(t *testing.T) {
	texts := []string{
		"", "1", "9x", "page-load", "two words", "x,y", "x)", "rate(x", "x{", `x{a="b" c="d"}`, "x{a}", `{a="b"}`,
		"x[soon]", "x offset soon", `x{a=~"("}`, "sum by (1) (x)", "sum by x", "é",
		"x" + strings.Repeat(" ", window.MaxSelectorBytes),
	}
	for _, text := range texts {
		if q, ok := PromQL(text); ok {
			t.Errorf("PromQL(%.40q) = %s, want false", text, describe(q))
		}
	}
}

func TestResolveNodes_KeepsLabelsOfTheMetric(t *testing.T) {
	q, _ := PromQL(`sum by (node) (x{node="a",instance="b"})`)

	want := `x{node="a"} group_by=node nodes=b`
	if got := describe(q.ResolveNodes([]string{"node"})); got != want {
		t.Errorf("ResolveNodes = %s, want %s", got, want)
	}
}

func TestFromSelector_KeepsTheConditions(t *testing.T) {
	for _, text := range []string{`x`, `x_sum{le="1"}`, `x{a!="é\"\n",b=~"\\."}`} {
		sel, err := window.ParseSelector(text)
		if got := FromSelector(sel).Selector(); err != nil || got != text {
			t.Errorf("FromSelector(%s) = %s, %v", text, got, err)
		}
	}
}

func FuzzPromQL(f *testing.F) {
	for _, c := range translations {
		f.Add(c.text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		q, ok := PromQL(text)
		if !ok {
			return
		}

		q = q.ResolveNodes(nil)
		query := window.Query{Metric: window.Metric(q.Selector()), Quantiles: q.Quantiles, GroupBy: q.GroupBy}
		if _, err := query.Check(time.Unix(0, 0), 10); err != nil {
			t.Errorf("PromQL(%q) = %s: %v", text, describe(q), err)
		}
	})
}
