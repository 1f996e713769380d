package promql

import (
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
)

func TestConditionOf_SelectsRepairedValuesByTheirOriginalText(t *testing.T) {
	for _, sent := range []string{"a\nb", "a\u00a0b", strings.Repeat("x", 300)} {
		for m, want := range map[*labels.Matcher]bool{
			labels.MustNewMatcher(labels.MatchEqual, "x", sent):           true,
			labels.MustNewMatcher(labels.MatchRegexp, "x", "other|"+sent): true,
			labels.MustNewMatcher(labels.MatchNotEqual, "x", sent):        false,
			labels.MustNewMatcher(labels.MatchEqual, "x", sent+"x"):       false,
		} {
			for _, stored := range []string{sent, intake.RepairLabelValue(sent)} {
				if got := conditionOf("x", m).Match(stored); got != want {
					t.Errorf("conditionOf(%v).Match(%q) = %v, want %v", m, stored, got, want)
				}
			}
		}
	}
}

func TestSources_PairRepairedValuesWithTheirOriginals(t *testing.T) {
	withTwoSources(t, remotewrite.Options{}, func(s *twoSources) {
		const sent = "a\nb"
		stored := intake.RepairLabelValue(sent)
		s.scrape(`x{job="shop",span="a\nb"}`, sent, longAgo, present)
		s.receive(`x{job="shop",span="`+stored+`"}`, stored, 0, present)

		s.want(totalRate, graph(0, 600, 600), "{} 100 1")
		s.want(`sum(rate(x_count{span="a\nb",instance="a\nb"}[1m]))`, graph(0, 600, 600), "{} 100 1")
	})
}
