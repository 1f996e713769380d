package storage

import (
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
)

// outlierFinder implements DB.Outliers.
type outlierFinder struct {
	collected *evaluate.Outliers
	units     []string
}

// collect reads the sketch of each node.
func (f *outlierFinder) collect(r *queryRun) error {
	f.collected = r.evaluator.NewOutliers()
	for _, g := range r.plan.groups {
		f.units = g.units // there is only one group
		for nodes := range slices.Chunk(g.nodes, maxNodesPerScan(r.plan.passes)) {
			f.collected.SetNodes(r.scanner.idsOf(nodes))
			if err := runPasses(r.scanner.newSketchScan(g.metrics, nodeRows, nodes), f.collected, r.plan.passes...); err != nil {
				return err
			}
		}
	}
	return nil
}
