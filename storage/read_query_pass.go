package storage

import (
	"math"

	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxKeptRuns is the size at which a query stops keeping covers for its further groups. A larger value saves
// building them again. All covers together could have a run for each window and each span of the query's hours.
const maxKeptRuns = 1 << 16

// scanPass is a pass over time. Its cover is built when it runs.
type scanPass struct {
	evaluate.Pass
	plan    *queryPlan
	parts   []window.Span           // make up the spans of the pass; no bucket may straddle their ends
	tooWide func(window.Width) bool // see rowGrid.appendCover; may be nil
	cover   []window.Run            // nil unless coverOf has kept it
}

func (p *queryPlan) newPass(pass evaluate.Pass) *scanPass {
	return &scanPass{Pass: pass, plan: p, parts: pass.Spans()}
}

// maxNodesPerScan returns how many nodes of a query by node fit in memory in every pass.
func maxNodesPerScan(passes []*scanPass) int {
	most := math.MaxInt32
	for _, pass := range passes {
		most = min(most, pass.MaxNodes())
	}
	return most
}

// runPasses scans the rows of each pass into a sink.
func runPasses(scan *sketchScan, sink evaluate.Sink, passes ...*scanPass) error {
	for _, p := range passes {
		cover, err := scan.coverOf(p)
		if err != nil {
			return err
		}
		if err := scan.seek(cover); err != nil {
			return err
		}
		if err := p.Run(scan, sink); err != nil {
			return err
		}
	}
	return nil
}

// coverOf returns the stored buckets that a pass reads.
func (s *scanner) coverOf(p *scanPass) ([]window.Run, error) {
	if p.cover != nil {
		return p.cover, nil
	}

	cover, err := s.buildCover(p.plan, p.tooWide, p.parts...)
	if err == nil && s.keptRuns < maxKeptRuns {
		p.cover = cover
		s.keptRuns += len(cover)
	}
	return cover, err
}

// buildCover returns the stored buckets that make up the selected time in ascending, disjoint spans. For
// tooWide, see rowGrid.appendCover. Hours and exceptions must have passed checkSelectedTime.
func (s *scanner) buildCover(plan *queryPlan, tooWide func(window.Width) bool, spans ...window.Span) (runs []window.Run, _ error) {
	add := func(span window.Span) error {
		runs = plan.grid.appendCover(runs, span, tooWide)
		return s.memory.Need(querymem.Cover, s.keptRuns+len(runs), runBytes)
	}

	for _, span := range spans {
		if !plan.query.OmitsTime() {
			if err := add(span); err != nil {
				return nil, err
			}
			continue
		}

		for part := range spanset.Within(plan.selectedTime, span) {
			if err := add(part); err != nil {
				return nil, err
			}
		}
	}
	return runs, nil
}
