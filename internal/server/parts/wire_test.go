package parts

import (
	"errors"
	"testing"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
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

// A gateway must recognise the series that an erased pattern has deleted, or it would take them from the upstream.
func TestExclusionsFromProto_KeepsTheEffectOfAnErasedPattern(t *testing.T) {
	original := storage.Deletion{Metric: `lat{user=~"secret-.*"}`, Nodes: []string{"web-*"}, Span: window.Span{From: 60, To: window.MaxTime}}
	hidden := original.Hide()
	sent := []*dmtv1.QuarantineInfo{
		exclusionToProto(storage.Ruling{Quarantine: storage.Quarantine{Deletion: hidden}, Index: 7}),
		exclusionToProto(storage.Ruling{Quarantine: storage.Quarantine{Deletion: original, Release: true}}),
	}

	received, err := ExclusionsFromProto(sent...)
	if err != nil || len(received) != 2 || received[0].Release || received[0].Index != 7 || !received[1].Release {
		t.Fatalf("ExclusionsFromProto = %v, %v, want a delete and a release", received, err)
	}

	filter := storage.DeleteFilter{Texts: make(erasure.Dictionary)}
	filter.Texts.Add("lat", "user", "secret-1", "web-1")
	filter.Add(received[0].Deletion)
	if got := filter.Reveal(); len(got) != 1 || !got[0].Equal(original) {
		t.Errorf("%v is revealed as %v, want %v", received[0].Deletion, got, original)
	}

	sent[0].HiddenWords = append(sent[0].GetHiddenWords(), 0)
	if received, err := ExclusionsFromProto(sent...); err == nil {
		t.Errorf("ExclusionsFromProto of corrupt words = %v, want an error", received)
	}
}
