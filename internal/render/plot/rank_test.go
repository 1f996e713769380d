package plot

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func TestRanked_ComparesAcrossUnits(t *testing.T) {
	ranked := func(value int64, unit string) Ranked {
		return Ranked{Value: sketch.Int(value).Real(), Unit: UnitOf("x", unit)}
	}
	ascending := []Ranked{
		ranked(2, "m"), // metres, not minutes
		ranked(3, ""),
		ranked(900, "ms"),
		ranked(1, "s"),
		{Value: sketch.Int(1).Real(), Unit: UnitOf("x", "s"), IsOpenAbove: true},
		ranked(1, "min"),
	}

	for i, a := range ascending {
		for _, b := range ascending[i+1:] {
			if a.Compare(b) >= 0 || b.Compare(a) <= 0 {
				t.Errorf("%+v.Compare(%+v) = %d, and %d in reverse; want the first before the second", a, b, a.Compare(b), b.Compare(a))
			}
		}
	}
}
