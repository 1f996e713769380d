package hint

import (
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/queryhint"
	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestProto_KeepsTheQuery(t *testing.T) {
	for _, text := range []string{
		`histogram_quantile(0.9, sum by (le, route, instance) (rate(x_bucket{job=~"a|b"}[5m] offset 1h))) * 2`,
		`x_sum{instance=~"web-1|web-2",node!="c"}`,
		`x_bucket{le="0.25",route="a\"b"}`,
	} {
		want := translationsOf(text)[0]
		want.Query = want.Query.ResolveNodes(nil)
		want.Query.Omitted = []window.Condition{window.NewCondition("env", window.OpNotMatch, "p.*")}

		got, ok := queryhint.FromProto(want.Proto())
		if !ok || got.String() != want.String() || got.Given != text || got.Reason != queryhint.PromQL {
			t.Errorf("FromProto for %s = %v, %t; want %v", text, got, ok, want)
		}
	}

	if h, ok := queryhint.FromProto(nil); ok {
		t.Errorf("FromProto(nil) = %v, want no hint", h)
	}
}

func TestProto_IsOmittedFromAnErrorThatCannotHoldIt(t *testing.T) {
	for given, wantsHint := range map[string]bool{"x[5m]": true, "x\xff": false, strings.Repeat("x", 2000): false} {
		h := queryhint.Hint{Given: given, Query: translate.Query{Name: "x"}}
		detail, _ := api.FromError(api.Error(connect.CodeNotFound, api.ErrorDetail{Hint: h.Proto()}, "failed"))
		if hasHint := detail.GetHint() != nil; hasHint != wantsHint {
			t.Errorf("the error for %.20q has a hint: %t, want %t", given, hasHint, wantsHint)
		}
	}
}
