package storage

import (
	"cmp"
	"context"
	"math"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// reportUsage implements DB.Usage. v.headLock guards the table.
func (v *view) reportUsage(
	ctx context.Context, table *marks.Table, shares shareIndex, o usage.Options, budget usageBudget,
) (r usage.Report, _ error) {
	names, err := v.listUsedNames(table)
	if err != nil {
		return usage.Report{}, err
	}
	r.UnnamedStreams = names.countStreams(v.appliedState.clockMs, o.LeaderStreams)
	if !o.CountsOnly {
		if r.Forecast, err = names.measureBytes(ctx, budget); err != nil {
			return usage.Report{}, err
		}
	}

	for name, used := range names.byName {
		if name == "" || strings.HasPrefix(name, rows.ShadowMark) { // erased: a placeholder without its first mark
			continue
		}

		n := usage.Name{Name: name, Bytes: int64(math.Round(used.bytes))}
		if usage.Order("bytes").Compare(n, r.Largest) < 0 {
			r.Largest = n
		}
		if o.IsSelected != nil && o.IsSelected(name) {
			n.GrowthBytes = int64(math.Round(used.growthBytes))
			n.Counts = shares.liveCounts(name)
			n.Streams = used.streams
			r.Names = append(r.Names, n)
		}
	}
	r.NameCount = len(r.Names)

	// Label sets are slow to read, so drop the other names first if the order allows it.
	if !o.Order.NeedsLabelSets() {
		r.Names = o.Choose(r.Names)
	}
	if !o.CountsOnly {
		for i := range r.Names {
			if err := v.describeLabelSets(ctx, &r.Names[i], budget.chunks); err != nil {
				return usage.Report{}, err
			}
		}
	}
	r.Names = o.Choose(r.Names)
	return r, nil
}

// usedNames collects the usage of all metric names in a view.
type usedNames struct {
	view  *view
	marks *marks.Table // guarded by view.headLock

	byName map[string]*usedName
	// byGroup finds a name by the group hash of its streams. That works only for remote write, because
	// the hash of an OTLP stream also covers its scope and start time.
	byGroup map[uint32]*usedName
	// byFamilyID names the owner of an index of the archive, whose first metric may have been erased.
	byFamilyID map[uint32]string
}

type usedName struct {
	bytes, growthBytes float64
	streams            int
	maxAgeSeconds      int64 // by the retention rules; 0 without one
}

func (v *view) listUsedNames(table *marks.Table) (*usedNames, error) {
	u := &usedNames{view: v, marks: table, byName: make(map[string]*usedName), byGroup: make(map[uint32]*usedName)}
	names, err := v.allFamilyNames(anyTime)
	for _, name := range names {
		u.ensureName(name)
	}
	if err != nil || v.archive == nil {
		return u, err
	}

	families, err := v.archive.Families(window.MaxTime, window.MinTime)
	u.byFamilyID = make(map[uint32]string)
	for _, f := range families {
		u.byFamilyID[f.ID] = f.Name
	}
	return u, err
}

// ensureName returns the entry of a name, which also serves for its shadow.
func (u *usedNames) ensureName(name string) *usedName {
	name = strings.TrimPrefix(name, rows.ShadowMark)
	n := u.byName[name]
	if n == nil {
		n = &usedName{maxAgeSeconds: u.view.snapshotState.retentionRules.MaxAgeSeconds(name)}
		u.byName[name] = n
		u.byGroup[intake.GroupOfHash(intake.Hash([]byte(name)))] = n
	}
	return n
}

// nameOfStream returns the entry of a stream's name, or nil. Only a leader learns the names from the
// points, so the group hash remains for the other members.
func (u *usedNames) nameOfStream(origin marks.Origin) *usedName {
	if origin.Name != "" {
		return u.byName[origin.Name]
	}
	return u.byGroup[origin.Group]
}

// countStreams counts the live streams of each name, and returns the number of the others.
func (u *usedNames) countStreams(clockMs int64, leaderStreams map[string]uint64) (unnamed int) {
	u.marks.EachLiveStream(u.view.headLock, clockMs, func(origin marks.Origin) {
		if n := u.nameOfStream(origin); n != nil {
			n.streams++
		} else {
			unnamed++
		}
	})

	for name, streams := range leaderStreams {
		if n := u.byName[name]; n != nil && int(streams) > n.streams {
			unnamed = max(0, unnamed-(int(streams)-n.streams))
			n.streams = int(streams)
		}
	}
	return unnamed
}

// describeLabelSets fills in the number of past label sets of a name, and its top label. It reads
// at most maxChunks chunks of the archive.
func (v *view) describeLabelSets(ctx context.Context, n *usage.Name, maxChunks int) error {
	if err := v.checkAborted(ctx); err != nil {
		return err
	}
	r, err := v.readFamily(ctx, n.Name, seesAllMetrics)
	if err != nil {
		return err
	}
	archivedCount, newestChunk, err := r.estimateArchived(maxChunks)
	if err != nil {
		return err
	}

	live := new(rows.NodeSet)
	for position := range r.resident.count() {
		live.Add(uint32(position))
	}
	v.catalogue.keepWhere(live, func(position uint32) bool { return r.resident.metrics[position].recentSeries.seriesCount > 0 })
	n.PastLabelSets = r.resident.count() - live.Count + archivedCount

	// Past pods would always outnumber the values of a label that explodes now.
	switch {
	case live.Count > 0:
		return findTopLabel(n, r.resident, live.Has)
	case newestChunk != nil && newestChunk.count() > r.resident.count():
		return findTopLabel(n, newestChunk, func(uint32) bool { return true })
	}
	return findTopLabel(n, r.resident, func(uint32) bool { return true })
}

// estimateArchived returns the number of label sets that are only in the archive, and the newest chunk or
// nil. The number is exact if the name has at most maxChunks chunks.
func (r *familyReader) estimateArchived(maxChunks int) (count int, newest labelSets, _ error) {
	if r.archived == nil {
		return 0, nil, nil
	}
	extents, err := r.view.archive.Chunks(r.archived, anyTime.firstBefore, anyTime.lastFrom)
	if err != nil || len(extents) == 0 {
		return 0, nil, err
	}

	// The newest chunk is only partly filled, so it represents no other.
	sampled := min(len(extents), maxChunks)
	estimate := 0.0
	for i := range sampled {
		at, weight := len(extents)-1, 1.0
		if i < sampled-1 {
			weight = float64(len(extents)-1) / float64(sampled-1)
			at = int(float64(i) * weight)
		}

		chunk, err := r.view.archive.Chunk(r.archived, extents[at].ID)
		if err != nil {
			return 0, nil, err
		}
		for _, e := range chunk.Entries {
			if !r.recalled.Has(e.Number) {
				estimate += weight
			}
		}
		newest = &archivedSets{chunk, r.view}
	}
	return int(math.Round(estimate)), newest, nil
}

// findTopLabel sets the label that has the most values among the included label sets.
func findTopLabel(n *usage.Name, sets labelSets, isIncluded func(position uint32) bool) error {
	labels, err := selectableLabelNames(sets)
	if err != nil {
		return err
	}

	// Among equals, the shorter name wins, so a resource label is reported without its prefix.
	slices.SortFunc(labels, func(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b)) })
	for _, label := range labels {
		postings, err := sets.valuePostings(label, 0)
		if err != nil {
			return err
		}

		values := 0
		for _, p := range postings {
			if p.key != "" && slices.ContainsFunc(p.positions, isIncluded) {
				values++
			}
		}
		if values > n.TopLabelValues {
			n.TopLabel, n.TopLabelValues = label, values
		}
	}
	return nil
}
