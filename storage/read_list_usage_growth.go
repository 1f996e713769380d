package storage

import (
	"github.com/distributed-median-tracker/dmt/internal/query/usage"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// unsettledSeconds is the age below which a base bucket may still lack the values of punctual senders.
const unsettledSeconds = 30

// modelRowTables returns the model of each table of sketch rows, or nil if the data is too young.
func (v *view) modelRowTables() (map[string]*usage.Table, error) {
	now := v.fileState.clockMs / 1000
	since, err := v.findStartOfData()
	if err != nil || now-since < int64(usage.MinHistory.Seconds()) {
		return nil, err
	}

	models := make(map[string]*usage.Table)
	var nodeRate, fleetRate rateSource
	for i, tier := range v.cluster.Tiers {
		w := tier.Width
		packedUntil, err := v.rowReader.Fleet(w).PackedUntil()
		if err != nil {
			return nil, newDamagedError(rows.TableMeta, rows.FleetTable(w), err)
		}
		end := w.Floor(now - unsettledSeconds)
		if i > 0 {
			end = max(v.fileState.rolledUpUntil[i], w.Floor(since))
		}

		nodes := &usage.Table{Now: now, Width: w, Retention: tier.KeepNode, CompleteUntil: end}
		nodes.Measured = lastDayOf(nodes.Width, max(since, v.fileState.cutoffs.nodeRows[i]), end)
		nodeRate.feed(nodes, w)

		// Packed rows are smaller than recent ones, and are the ones that stay. They give the rate once
		// a chunk is complete.
		fleetSince := max(since, v.fileState.cutoffs.fleetRows[i])
		recent := &usage.Table{Now: now, Width: w, Retention: tier.KeepFleet, CompleteUntil: end}
		packed := &usage.Table{Now: now, Width: rows.ChunkBuckets * w, Retention: tier.KeepFleet, CompleteUntil: packedUntil}
		packed.Measured = lastDayOf(packed.Width, fleetSince, packedUntil)
		if packed.Measured.Empty() {
			recent.Measured = lastDayOf(w, max(fleetSince, packedUntil), end)
			fleetRate.feed(recent, w)
		} else {
			recent.CompleteUntil = packedUntil
			fleetRate.feed(packed, w)
		}

		models[rows.NodeTable(w)] = nodes
		models[rows.RecentTable(w)] = recent
		models[rows.FleetTable(w)] = packed
	}
	return models, nil
}

// findStartOfData returns the end of the oldest bucket with rows, or window.MaxTime if there is none.
func (v *view) findStartOfData() (int64, error) {
	since := window.MaxTime
	for _, tier := range v.cluster.Tiers {
		start, ok, err := v.rowReader.Fleet(tier.Width).OldestStart()
		if err != nil {
			return 0, newDamagedError(rows.FleetTable(tier.Width), "the oldest row", err)
		}
		if ok {
			since = min(since, start+int64(tier.Width))
		}
	}
	return since, nil
}

// lastDayOf returns the newest whole intervals of a width between two times, as many as cover a day.
func lastDayOf(w window.Width, from, to int64) window.Span {
	return window.Span{From: max(w.Ceil(from), w.Floor(to-usage.Day)), To: to}
}

// rateSource is the widest tier so far whose rows of one kind give a rate.
type rateSource struct {
	table       *usage.Table
	bucketWidth window.Width
}

// feed gives the table of the next tier its inflow. A tier without a complete bucket is assumed to have
// the bytes per bucket of the finer one, which is a lower bound.
func (s *rateSource) feed(t *usage.Table, bucketWidth window.Width) {
	if !t.Measured.Empty() {
		*s = rateSource{t, bucketWidth}
	}
	if s.table != nil {
		s.table.Inflows = append(s.table.Inflows, usage.Inflow{To: t, Scale: float64(s.bucketWidth) / float64(bucketWidth)})
	}
}
