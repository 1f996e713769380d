package storage

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// copyArchivedMetrics writes the catalogue records of the archived metrics.
func (r *rebuilder) copyArchivedMetrics() error {
	if !r.hadArchive {
		return nil
	}

	_, err := rows.ReadBlocks(r.source, rows.TableArchivedMetrics, func(record rows.Record) error {
		if m, err := archive.ParseMetric(record.Value); err == nil && record.Metric < r.newState.metricCount {
			r.archived = append(r.archived, archive.Numbered{Number: record.Metric, Metric: m})
		}
		return r.ctx.Err()
	})
	if err != nil {
		return err
	}

	// An outdated block may list a metric that has been recalled.
	slices.SortFunc(r.archived, func(a, b archive.Numbered) int { return cmp.Compare(a.Number, b.Number) })
	r.archived = slices.DeleteFunc(r.archived, func(m archive.Numbered) bool {
		_, err := readMetricRow(r.writer.Tx, m.Number)
		return err == nil
	})

	for _, m := range r.archived {
		r.writer.Put(rows.TableMetrics, rows.NumberKey(nil, m.Number), m.Row.Append(nil))
		if err := r.commitIfDue(len(m.Row.Name)); err != nil {
			return err
		}
	}
	return nil
}

// copyArchivedSeries writes the series that the archived records hold.
func (r *rebuilder) copyArchivedSeries() error {
	for _, m := range r.archived {
		if m.HoldsSeries && m.Nodes.From < r.newState.nodeCount {
			r.writer.Series(r.newState.nodeCount).Put(rows.SeriesKey{Metric: m.Number, Node: m.Nodes.From}, m.Row.Counters)
		}
		if err := r.commitIfDue(len(m.Row.Name)); err != nil {
			return err
		}
	}
	return nil
}

// copyArchivedLayouts adds the layout records of the archived metrics to the marks.
func (r *rebuilder) copyArchivedLayouts() error {
	layouts := make(map[MarkKey]marks.Stored)
	for _, m := range r.archived {
		if m.Layout.Value != nil {
			layouts[layout.Key(window.Metric(m.Row.Name))] = m.Layout
		}
	}

	for _, key := range slices.SortedFunc(maps.Keys(layouts), func(a, b MarkKey) int { return bytes.Compare(a[:], b[:]) }) {
		if old, err := r.writer.Value(marks.TablesOf(r.writer.Tx).Layouts(), key[:]); err == nil && old == nil {
			layouts[key].Write(r.writer, key)
			r.newState.markCount++
		}
		if err := r.commitIfDue(len(layouts[key].Value)); err != nil {
			return err
		}
	}
	return nil
}
