package slocmd

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/slo"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxNotedGaps limits the groups whose gaps are noted beside a CSV. The other formats list all.
const maxNotedGaps = 5

// stepsOf returns the steps with and without values of a group and node. It has none if the query has none.
func (r *sloReport) stepsOf(t sloTotal) slo.Presence {
	if r.steps == nil {
		return slo.Presence{}
	}
	return r.steps.Presence(t.labels, t.node, r.answer.Span)
}

// coverageUnit returns "day" or "hour".
func (r *sloReport) coverageUnit() string {
	if r.coverage != nil && r.coverage.Unit == slo.Hour {
		return "hour"
	}
	return "day"
}

// sloGaps describes a group and node that lacks values in some days or hours.
type sloGaps struct {
	sloTotal
	withValues string // such as "20 of 30"
	longest    slo.Gap
}

func (r *sloReport) gaps() (all []sloGaps) {
	if r.coverage == nil {
		return nil
	}

	for _, t := range r.totals {
		p := r.coverage.Presence(t.labels, t.node, r.answer.Span)
		longest, ok := p.LongestGap()
		if !ok {
			continue
		}

		withValues := fmt.Sprintf("%d of %d", p.WithValues, p.Selected())
		if r.coverage.IsUpperBound {
			withValues = "at most " + withValues
		}
		all = append(all, sloGaps{t, withValues, longest})
	}
	return all
}

// qualifyByGaps returns the clause that must follow a verdict on a window with gaps, or "".
func (r *sloReport) qualifyByGaps() string {
	gaps := r.gaps()
	switch {
	case len(gaps) == 0:
		return ""
	case len(r.totals) == 1:
		return fmt.Sprintf(", with values in only %s %ss", strings.TrimPrefix(gaps[0].withValues, "at most "), r.coverageUnit())
	}
	return fmt.Sprintf(", %d with %ss without values", len(gaps), r.coverageUnit())
}

// writeGaps prints a table of the groups and nodes with gaps, if there are any.
func writeGaps(w io.Writer, o *cli.Output, r *sloReport) error {
	gaps, unit := r.gaps(), r.coverageUnit()
	if len(gaps) == 0 {
		return nil
	}

	t := cli.Table{Header: append(gaps[0].seriesColumns(), unit+"s_with_values", "longest_gap", "from", "to")}
	for _, g := range gaps {
		length := cli.Count(uint64(g.longest.Steps), unit)
		t.Add(slices.Concat(g.seriesCells(), []string{g.withValues, length, o.Time(g.longest.Span.From), o.Time(g.longest.Span.To)})...)
	}
	return writeTitled(w, "Time without values, which no verdict covers:", t)
}

// warnOfGaps replaces writeGaps for the CSV that has no columns for gaps.
func warnOfGaps(w io.Writer, o *cli.Output, r *sloReport) {
	gaps, unit := r.gaps(), r.coverageUnit()
	for _, g := range gaps[:min(len(gaps), maxNotedGaps)] {
		cli.Notef(w, "warning: %s%s %ss have values; the longest gap is %s, from %s to %s",
			describeSeries(g.labels, g.node), g.withValues, unit,
			cli.Count(uint64(g.longest.Steps), unit), o.Time(g.longest.Span.From), o.Time(g.longest.Span.To))
	}
	if rest := len(gaps) - maxNotedGaps; rest > 0 {
		cli.Notef(w, "warning: gaps in %s; --spreadsheet and --json list all", cli.Count(uint64(rest), "more result"))
	}
}

type coverageJSON struct {
	Unit       string               `json:"unit"`
	UpperBound bool                 `json:"upper_bound,omitempty"`
	Results    []seriesCoverageJSON `json:"results"`
}

type seriesCoverageJSON struct {
	Labels     map[string]string `json:"labels,omitempty"`
	Node       string            `json:"node"`
	WithValues int64             `json:"with_values"`
	Selected   int64             `json:"selected"`
	LongestGap *gapJSON          `json:"longest_gap"`
	EmptySteps *int64            `json:"empty_steps,omitempty"`
}

type gapJSON struct {
	From   string `json:"from"`
	To     string `json:"to"`
	Length int64  `json:"length"`
}

// coverageJSON returns nil if the coverage is unknown.
func (r *sloReport) coverageJSON() *coverageJSON {
	if r.coverage == nil {
		return nil
	}

	c := &coverageJSON{Unit: r.coverageUnit(), UpperBound: r.coverage.IsUpperBound, Results: []seriesCoverageJSON{}}
	for _, t := range r.totals {
		p := r.coverage.Presence(t.labels, t.node, r.answer.Span)
		series := seriesCoverageJSON{Labels: t.labelsByName(), Node: t.node, WithValues: p.WithValues, Selected: p.Selected()}
		if g, ok := p.LongestGap(); ok {
			series.LongestGap = &gapJSON{window.FormatTime(g.Span.From), window.FormatTime(g.Span.To), g.Steps}
		}
		if r.steps != nil {
			series.EmptySteps = new(r.stepsOf(t).Empty())
		}
		c.Results = append(c.Results, series)
	}
	return c
}
