package display

import (
	"testing"

	"github.com/distributed-median-tracker/dmt/window"
)

func TestDisruptionState_TellsAStopFromRemainingTraffic(t *testing.T) {
	for _, c := range []struct {
		count   uint64
		seconds int64
		want    string
	}{
		{0, 300, "stopped"},
		{20, 300, "stopped"}, // it died within the first minute
		{21, 300, "nearly stopped"},
		{36, 3600, "stopped"},
		{37, 3600, "nearly stopped"},
	} {
		d := window.Disruption{
			Kind:   window.DisruptionStopped,
			Before: window.Requests{Span: window.Span{From: -1800}, Count: 1800},
			After:  window.Requests{Span: window.Span{To: c.seconds}, Count: c.count},
		}
		if got := DisruptionState(d); got != c.want {
			t.Errorf("DisruptionState(one request a second, then %d in %d s) = %q, want %q", c.count, c.seconds, got, c.want)
		}
	}
}
