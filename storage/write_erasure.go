package storage

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// eraser is the transaction that applies an entry of KindErase. The file holds the whole state, and no removal is
// pending. The logical result must not depend on what this member has archived, or on its totals.
type eraser struct {
	*rowTx
	eraseScope
	clockMs int64 // of the entry
}

// eraseNames applies an entry of KindErase in one transaction, and returns the state of the file after it.
// beforeCommit is a test hook, and may be nil.
func (w *archiveWriter) eraseNames(e *Entry, beforeCommit func()) (*loadedFile, error) {
	loaded := new(loadedFile)
	return loaded, w.update(func(tx *rowTx) error {
		x := &eraser{rowTx: tx, eraseScope: newEraseScope(), clockMs: e.ClockMs}
		if err := x.readNames(e.Erased); err != nil {
			return err
		}

		// The first three steps read the indexes as they were before the entry.
		for _, step := range []func() error{
			x.findGoneNames, x.eraseInRecords, x.eraseInTotals, x.dropLiveSpans, x.dropOldLayouts, x.renameMetrics, x.renameNodes,
		} {
			if err := step(); err != nil {
				return err
			}
		}

		// The new version keeps a reader from combining this transaction with the old catalogue.
		s := &tx.newState
		s.index, s.term = e.Index, e.Term
		s.archive.version++
		tx.writer.Put(rows.TableMeta, []byte(metaKeyState), s.append(nil))
		if err := tx.writer.Flush(); err != nil {
			return err
		}

		// Load before the commit, so that the file is never ahead of a catalogue that cannot follow.
		if err := loaded.read(tx.writer.Tx); err != nil {
			return err
		}
		if beforeCommit != nil {
			beforeCommit()
		}
		return nil
	})
}

// readNames reads the listed metrics and nodes. It skips those that are unknown or erased already, and any metric with
// values. Only a log that is replayed on a rebuilt file can list one.
func (x *eraser) readNames(names erasure.Names) error {
	for _, number := range names.Metrics {
		if number >= x.fileState.metricCount {
			break
		}
		m, err := x.view.metricByNumber(number)
		if err != nil {
			return err
		}
		row, err := x.view.storedMetricRow(m)
		if err != nil {
			return err
		}

		if row.Count == 0 && !rows.IsPlaceholder(m.name) {
			x.addMetric(m)
		}
	}

	for _, number := range names.Nodes {
		if number >= x.fileState.nodeCount {
			break
		}
		if id := x.view.nodes.ID(number); !isNodePlaceholder(id) {
			x.nodeNumbers.Add(number)
			x.nodeIDs = append(x.nodeIDs, id)
			x.texts[id] = true
		}
	}
	return nil
}

func (x *eraser) addMetric(m *metric) {
	x.metrics = append(x.metrics, m)
	x.metricNumbers.Add(m.number)

	text := m.nameWithLabels()
	f := x.families[text.Name()]
	if f == nil {
		f = &erasedFamily{
			name: text.Name(), labelSets: make(map[window.Metric]bool),
			isGone: true, goneLabels: make(map[string]bool), goneUnits: make(map[string]bool),
		}
		x.families[f.name] = f
	}

	f.labelSets[text] = true
	for _, l := range text.Labels() {
		x.texts[l.Value] = true
		f.goneLabels[strings.TrimPrefix(l.Name, window.ResourcePrefix)] = true
		if l.Name == window.UnitLabel {
			f.goneUnits[l.Value] = true
		}
	}
}

// sortedFamilies returns the families in the order of their names.
func (x *eraser) sortedFamilies() []*erasedFamily {
	return lists.Map(slices.Sorted(maps.Keys(x.families)), func(name string) *erasedFamily { return x.families[name] })
}

// eachRemainingMetricOf is eachMetricExcept without the erased metrics.
func (x *eraser) eachRemainingMetricOf(name string, visit visitSets) error {
	return x.view.eachMetricExcept(name, &x.metricNumbers, visit)
}

// findGoneNames narrows the gone names, labels and units of each family to those that no other metric has.
func (x *eraser) findGoneNames() error {
	for _, f := range x.sortedFamilies() {
		seenLabels := make(map[string]bool)
		visit := func(sets labelSets, positions *rows.NodeSet) error {
			f.isGone = false
			labels, err := sets.namePostings(seenLabels)
			if err != nil {
				return err
			}
			units, err := sets.valuePostings(window.UnitLabel, 0)
			if err != nil {
				return err
			}

			for _, p := range labels {
				if slices.ContainsFunc(p.positions, positions.Has) {
					seenLabels[p.key] = true
					delete(f.goneLabels, strings.TrimPrefix(p.key, window.ResourcePrefix))
				}
			}
			for _, p := range units {
				if slices.ContainsFunc(p.positions, positions.Has) {
					delete(f.goneUnits, p.key)
				}
			}

			if len(f.goneLabels)+len(f.goneUnits) == 0 {
				return errFound
			}
			return nil
		}

		if err := cmp.Or(x.eachRemainingMetricOf(f.name, visit), x.eachRemainingMetricOf(rows.ShadowMark+f.name, visit)); err != nil {
			return err
		}
		maps.Copy(x.texts, f.goneLabels)
		if f.isGone {
			x.texts[f.name] = true
		}
	}
	return nil
}

// dropLiveSpans removes the live spans of the erased metrics and nodes.
func (x *eraser) dropLiveSpans() error {
	cursor, err := x.view.livenessCursor()
	if cursor == nil {
		return err
	}

	var log livenessLog
	drop := func(group uint32, metrics []uint32, nodes uint64) error {
		return joinLivenessRows(cursor, group, metrics, func(i int, _, _ []byte) error {
			key := rows.LivenessKey{Group: group, Metric: metrics[i]}
			log.events = append(log.events, livenessEvent{key: key, bucketStartOrNodeMask: int64(nodes), deletesSeries: true})
			return nil
		})
	}

	var groups archive.Range
	for _, m := range x.metrics {
		groups = groups.Union(m.liveness.Groups)
	}
	erased := x.metricNumbers.AppendTo(nil)
	for group := groups.From; group < groups.To; group++ {
		if err := drop(group, erased, math.MaxUint64); err != nil {
			return err
		}
	}

	onErasedNodes, err := x.view.findMetricsLiveOnNodes(context.Background(), &x.nodeNumbers)
	if err != nil {
		return err
	}
	remaining := slices.DeleteFunc(onErasedNodes.AppendTo(nil), x.metricNumbers.Has)
	for group, nodes := range x.nodeNumbers.Words() {
		if err := drop(group, remaining, nodes); err != nil {
			return err
		}
	}

	if err := new(livenessWriter).write(x.rowTx, log); err != nil {
		return err
	}
	x.view.fileState.livenessRowCount = x.newState.livenessRowCount
	return x.updateArchivedLiveSpans(remaining)
}

// updateArchivedLiveSpans renews the summaries of the liveness rows of those ascending metrics that are archived.
// Readers use these in place of the rows.
func (x *eraser) updateArchivedLiveSpans(metrics []uint32) error {
	var records []archive.Numbered
	var groups archive.Range
	for _, number := range metrics {
		m, err := x.view.metricByNumber(number)
		if err != nil {
			return err
		}
		if m.archived != nil {
			records = append(records, archive.Numbered{Number: number, Metric: m.archived})
			groups = groups.Union(m.archived.Groups)
		}
	}

	if err := x.summariseLivenessIn(records, groups); err != nil {
		return err
	}
	return cmp.Or(x.archive.Remove(records), x.archive.Add(records))
}

// keptLayoutAge is the age up to which the layout record of an erased metric stays. It must exceed layout.Period, for
// which a receiver remembers that it has recorded some edges. A record that stays takes disk and memory for good.
const keptLayoutAge = time.Hour

// dropOldLayouts deletes the layout records of the erased metrics. It keeps the recent ones among the marks, because a
// placeholder cannot hold them. They have only hashes.
func (x *eraser) dropOldLayouts() error {
	isRecent := func(s marks.Stored) bool { return s.ChangedMs > x.clockMs-keptLayoutAge.Milliseconds() }
	var old []MarkKey
	for _, m := range x.metrics {
		key := layout.Key(window.Metric(m.name))
		if m.archived != nil {
			if record := m.archived.Layout; record.Value != nil && isRecent(record) {
				record.Write(x.writer, key)
				x.newState.markCount++
			}
			continue
		}

		record, err := marks.ReadStored(x.writer.Tx, key, damagedRecord)
		if err != nil {
			return err
		}
		if record.Value != nil && !isRecent(record) {
			old = append(old, key)
		}
	}

	x.deleteLayouts(old)
	return x.writer.Err
}

// renameMetrics stores each metric in the archive, as a placeholder without an index entry.
func (x *eraser) renameMetrics() error {
	var archived []archive.Numbered
	for _, m := range x.metrics {
		if m.archived != nil {
			archived = append(archived, archive.Numbered{Number: m.number, Metric: m.archived})
		}
	}
	if err := x.archive.Remove(archived); err != nil {
		return err
	}

	placeholders := make([]archive.Numbered, len(x.metrics))
	for i, m := range x.metrics {
		row, err := x.view.storedMetricRow(m)
		if err != nil {
			return err
		}
		row.Name = placeholder(rows.PlaceholderMark, m.number)
		placeholders[i] = archive.Numbered{Number: m.number, Metric: &archive.Metric{Row: row}}
	}

	// bbolt deletes faster from the end of a page.
	for _, m := range slices.Backward(x.metrics) {
		if m.archived == nil {
			x.writer.Delete(rows.TableMetrics, rows.NumberKey(nil, m.number))
			x.newState.archive.metricCount++
		}
	}
	if err := x.archive.Add(placeholders); err != nil {
		return err
	}

	for _, f := range x.sortedFamilies() {
		for _, name := range []string{f.name, rows.ShadowMark + f.name} {
			if err := x.archive.PruneFamily(name, f.isLabelGone, func(unit string) bool { return f.goneUnits[unit] }); err != nil {
				return err
			}
		}
	}

	x.archive.DeleteEscapedNames()
	return x.writer.Err
}

func (x *eraser) renameNodes() error {
	for i, number := range x.nodeNumbers.AppendTo(nil) {
		x.writer.Put(rows.TableNodes, rows.NumberKey(nil, number), []byte(placeholder(nodePlaceholderMark, number)))

		// Without the hash, a repeated delete of worker[1] would read it as a pattern, and take worker1.
		if id := x.nodeIDs[i]; window.AmbiguousNode(id) {
			if err := x.archive.AddHash(archive.KindNode, archive.HashedName{Hash: archive.HashOf(id), Number: number}); err != nil {
				return err
			}
		}
	}
	return x.writer.Err
}
