package raftfsm

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

func TestIsExtendedMetric(t *testing.T) {
	f := func(text string, want bool) {
		t.Helper()
		if got := metricNeedsClusterFormat2(text); got != want {
			t.Errorf("isExtendedMetric(%.60q) = %v, want %v", text, got, want)
		}
	}
	withLabels := func(n int) string {
		labels := make([]string, n)
		for i := range labels {
			labels[i] = fmt.Sprintf(`l%d="v"`, i)
		}
		return "m{" + strings.Join(labels, ",") + "}"
	}
	f("", false)
	f(withLabels(16), false)
	f(withLabels(17), true)
	f(withLabels(window.MaxLabels+1), false)
	f(strings.Repeat("m", 1024), false)
	f(strings.Repeat("m", 1025), true)
	f(strings.Repeat("m", window.MaxMetricBytes+1), false)
	f(`m{__res_job="a"}`, true)
	f(`__res_m{job="__res_a"}`, false)
}

func TestFormat_ExtendedMetricWaitsForFormat2(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startOldCluster(t, secondRelease)
		c.members[0].restartAs()
		c.members[1].restartAs()
		c.wantFormat(0)
		if err := c.leader().running().Transfer(t.Context(), c.members[0].id); err != nil {
			t.Fatal(err)
		}
		c.wantFormat(0)
		name := strings.Repeat("m", window.MaxMetricBytes)
		write := func() map[string]error {
			n, all := c.leader().running(), Delete{Metric: window.Metric(name), Span: window.All()}
			b := testBatch(t, 1, 1, "n", 1)
			b.Deltas[0].Metric = name
			errs := make(map[string]error)
			errs["Coarsen"] = n.Coarsen(t.Context(), []storage.Coarse{{Name: name, Width: 60, Span: window.Span{From: 0, To: 60}}})
			_, errs["Ingest"] = n.Ingest(t.Context(), []storage.Batch{b})
			_, errs["Quarantine"] = n.Quarantine(t.Context(), Quarantine{Delete: all})
			_, errs["Delete"] = n.Delete(t.Context(), all)
			return errs
		}
		for call, err := range write() {
			if format, ok := errors.AsType[*FormatError](err); !ok || format.Member != "c" {
				t.Errorf("%s = %v, want a FormatError that names member c", call, err)
			}
		}
		c.members[2].restartAs()
		c.wantFormat(storage.LatestClusterFormat())
		for call, err := range write() {
			if err != nil {
				t.Errorf("%s after the upgrade: %v", call, err)
			}
		}
		c.members[2].restartAs() // the restart reads the longest metric from the member's files
		c.wantFormat(storage.LatestClusterFormat())
	})
}
