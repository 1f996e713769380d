package querycmd

import (
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestTable_PrintsValuesForAShell(t *testing.T) {
	f := func(value string, isOpenAbove bool, want string) {
		t.Helper()
		n, err := sketch.ParseNumber(value)
		cli.Must(err)
		estimates := []window.QuantileEstimate{{Q: 0.5, Estimate: sketch.Estimate{Value: n, OpenAbove: isOpenAbove}}}

		var got strings.Builder
		o := &cli.Output{Format: "value"}
		err = o.Write(&got, Table(o, window.Answer{Results: []window.Result{{Estimates: estimates}}}), nil)
		if unknown := o.UnknownValueError(); err != nil || got.String() != want+"\n" || (unknown != nil) != isOpenAbove {
			t.Errorf("-o value of %s = %q, %v, %v; want %s", value, got.String(), err, unknown, want)
		}
	}

	f("-1.5e-07", false, "-0.00000015")
	f("9007199254740993", false, "9007199254740993")
	f("10", true, "NaN")
}
