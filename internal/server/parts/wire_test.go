package parts

import (
	"errors"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
)

// opaqueCondition has no form on the wire.
type opaqueCondition struct{ storage.LabelCondition }

// A cluster that received the filter without its callback would return too much.
func TestFilterToProto_RejectsCallbacks(t *testing.T) {
	route := match.Condition{Name: "route", Values: []string{"/cart"}}
	noNode := func(string) bool { return false }

	for name, c := range map[string]struct {
		filter storage.Filter
		want   error
	}{
		"no condition":       {storage.Filter{}, nil},
		"a label":            {storage.Filter{Labels: []storage.LabelCondition{route}}, nil},
		"an opaque label":    {storage.Filter{Labels: []storage.LabelCondition{route, opaqueCondition{}}}, errCallback},
		"a node":             {storage.Filter{Node: noNode}, errCallback},
		"a node and a label": {storage.Filter{Node: noNode, Labels: []storage.LabelCondition{route}}, errCallback},
	} {
		if _, err := FilterToProto(c.filter); !errors.Is(err, c.want) {
			t.Errorf("FilterToProto(%s) = %v, want %v", name, err, c.want)
		}
	}
}
