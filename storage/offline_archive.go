package storage

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"math/bits"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
	"github.com/distributed-median-tracker/dmt/storage/internal/archive"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

// A file without an archive may have more metrics than fit into memory. The conversion therefore
// archives the idle ones before the file is loaded, in place and in small transactions. Each step can be
// repeated, so after a crash or a full disk the next start continues.

// maxHashesInMemory limits the hashes that the conversion sorts at once, at 16 bytes each. With fewer, it
// reads the names more often.
const maxHashesInMemory = 1 << 21

// archiveConversion is the first archiving of a file. It needs two bits per metric and five bytes per node.
type archiveConversion struct {
	archiveWriter
	policy   archivePolicy
	log      *slog.Logger
	afterTx  func() // releases the mapped pages
	loggedAt time.Time

	idleMetrics, busyMetrics rows.NodeSet // those that are not archived yet
	boundsByGroup            []archive.NodeBounds
	idleGroups               []uint32
}

// runIfNeeded is archiveBeforeLoad. With onlyFinish, it begins no conversion.
func (c *archiveConversion) runIfNeeded(onlyFinish bool) error {
	isNeeded := false
	err := c.file.Read(func(tx *bbolt.Tx) (err error) {
		isNeeded, err = c.survey(tx, onlyFinish)
		return err
	})
	if !c.state.archive.isConverting && (err != nil || !isNeeded) {
		return nil
	}

	began := time.Now()
	c.log.Info("converting the state file: archiving past label sets and nodes",
		"label_sets", c.idleMetrics.Count, "nodes", rows.GroupSize*len(c.idleGroups))
	if err == nil {
		err = c.run()
	}
	if err != nil {
		return fmt.Errorf("archive the past label sets of %s: %w", c.file.Path(), err)
	}

	c.log.Info("archived past label sets and nodes", "took", time.Since(began))
	return nil
}

// survey finds the idle metrics and nodes, and reports whether the file needs the conversion. With
// onlyFinish, it does so only if the conversion has begun.
func (c *archiveConversion) survey(tx *bbolt.Tx, onlyFinish bool) (isNeeded bool, _ error) {
	var l loadedFile
	if err := l.readMeta(tx); err != nil {
		return false, err
	}
	c.state = l.state
	c.cluster = l.cluster

	s := &c.state
	mayHaveEnough := int(max(s.metricCount, s.nodeCount)) >= c.policy.minIdleAtFirst
	if !s.archive.isConverting && (s.archive.exists() || onlyFinish || c.cluster.Format < ClusterFormat7 || !mayHaveEnough) {
		return false, nil
	}

	hourAgo := AliveFrom(s.clockMs / 1000)
	c.busyMetrics = metricsOfRemovals(s.pendingRemovals)
	c.boundsByGroup = make([]archive.NodeBounds, countNodeGroups(s.nodeCount))
	if err := cmp.Or(c.surveyLiveness(tx, hourAgo), c.surveyMetrics(tx, hourAgo), c.surveyGroups(tx, hourAgo)); err != nil {
		return false, err
	}

	metrics := c.idleMetrics.Count
	nodes := rows.GroupSize * len(c.idleGroups)
	return c.policy.isWorthAPass(metrics, int(s.metricCount), false) || c.policy.isWorthAPass(nodes, int(s.nodeCount), false), nil
}

func (c *archiveConversion) surveyLiveness(tx *bbolt.Tx, hourAgo int64) error {
	return scanLivenessTable(tx, &c.state, func(k rows.LivenessKey, row *livenessRowUpdater) error {
		for slot := range rows.SetBits(row.Present) {
			for _, s := range row.Series[slot].Spans {
				c.boundsByGroup[k.Group].Widen(uint32(slot), liveTimeOfSpan(s, c.cluster.Tiers.Base()))
				if s.Last >= hourAgo {
					c.busyMetrics.Add(k.Metric)
				}
			}
		}
		return nil
	})
}

func (c *archiveConversion) surveyMetrics(tx *bbolt.Tx, hourAgo int64) error {
	series := (&rows.Reader{Tx: tx}).Series(c.state.nodeCount)
	return scanMetricRecords(tx, &c.state, func(n uint32, row rows.MetricRow) error {
		if row.Count > 0 && row.Last >= hourAgo || len(row.LowResolutionSpans) > 0 && !c.cluster.Format.archivesLowResolution() {
			c.busyMetrics.Add(n)
		}
		if !c.busyMetrics.Has(n) {
			c.idleMetrics.Add(n)
		}

		count := uint32(0)
		for s, err := range series.Of(n) {
			if err != nil {
				return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", row.Name), err)
			}
			c.boundsByGroup[s.Node/rows.GroupSize].AddValues(s.Node, window.Span{From: s.First, To: s.Last + 1})
			count++
		}

		// The loading tolerates this damage, but archiveMetrics would fail after the first write.
		if count != row.Nodes && c.idleMetrics.Has(n) {
			return newDamagedError(rows.TableSeries, fmt.Sprintf("metric %q", row.Name), seriesCountError(count, row.Nodes))
		}
		return nil
	})
}

func (c *archiveConversion) surveyGroups(tx *bbolt.Tx, hourAgo int64) error {
	for number := range uint32(len(c.boundsByGroup)) {
		bounds := &c.boundsByGroup[number]
		if c.state.archive.exists() { // they cover the series that are archived already
			stored, err := newArchive(&rows.Reader{Tx: tx}).NodeBounds(number)
			if err != nil {
				return err
			}
			bounds.Merge(&stored)
		}

		// A pending quarantine has not yet stored the series that it moves.
		if bounds.Span.To < hourAgo && number < c.state.nodeCount/rows.GroupSize && len(c.state.pendingRemovals) == 0 {
			c.idleGroups = append(c.idleGroups, number)
		}
	}
	return nil
}

func (c *archiveConversion) run() error {
	c.state.archive.isConverting = true
	for _, step := range []func() error{
		c.writeNodeBounds, c.addMetricHashes, c.addNodeHashes, c.archiveIdleMetrics,
		c.writeLivenessOfBusyMetrics, c.deleteArchivedLayouts, c.writeTotalSummaries,
	} {
		if err := step(); err != nil {
			return err
		}
	}

	return c.update(func(tx *rowTx) error {
		groups := new(archive.ResidentGroups)
		for _, number := range c.idleGroups {
			groups.Remove(number)
		}

		tx.archive.PutResidentGroups(groups)
		tx.newState.archive.isConverting = false
		return nil
	})
}

// inBatches calls write for parts of a list, each in a transaction of its own, and logs the progress.
func (c *archiveConversion) inBatches(stage string, numbers *rows.NodeSet, size int, write func(tx *rowTx, part []uint32) error) error {
	for done, next := 0, numbers.Ceil(0); next >= 0; {
		var part []uint32
		for ; next >= 0 && len(part) < size; next = numbers.Ceil(next + 1) {
			part = append(part, uint32(next))
		}
		if err := c.update(func(tx *rowTx) error { return write(tx, part) }); err != nil {
			return err
		}

		done += len(part)
		c.reportProgress(stage, done, numbers.Count)
	}
	return nil
}

func (c *archiveConversion) reportProgress(stage string, done, all int) {
	c.afterTx()
	if time.Since(c.loggedAt) >= migrationLogInterval {
		c.loggedAt = time.Now()
		c.log.Info("archiving past label sets and nodes", "stage", stage, "percent", 100*done/all)
	}
}

func (c *archiveConversion) writeNodeBounds() error {
	var all rows.NodeSet
	for number := range uint32(len(c.boundsByGroup)) {
		all.Add(number)
	}

	return c.inBatches("node bounds", &all, c.policy.maxPerPass, func(tx *rowTx, part []uint32) (err error) {
		for _, number := range part {
			err = cmp.Or(err, tx.archive.WidenNodeBounds(number, c.boundsByGroup[number]))
		}
		return err
	})
}

// addHashesInOrder adds count names of a kind to the table, in the order of their hashes. each lists the
// names, and is called once for each range of hashes that fits into memory.
func (c *archiveConversion) addHashesInOrder(kind archive.Kind, count int, each func(*bbolt.Tx, func(archive.HashedName)) error) error {
	ranges := count/maxHashesInMemory + 1
	for i := range ranges {
		var names []archive.HashedName
		err := c.file.Read(func(tx *bbolt.Tx) error {
			return each(tx, func(name archive.HashedName) {
				if inRange, _ := bits.Mul64(uint64(name.Hash), uint64(ranges)); inRange == uint64(i) {
					names = append(names, name)
				}
			})
		})
		if err == nil {
			err = c.addHashes(kind, names, uint32(len(names)), func() { c.reportProgress("names", i, ranges) })
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *archiveConversion) addMetricHashes() error {
	return c.addHashesInOrder(archive.KindMetric, c.idleMetrics.Count, func(tx *bbolt.Tx, add func(archive.HashedName)) error {
		return scanMetricRecords(tx, &c.state, func(n uint32, row rows.MetricRow) error {
			if c.idleMetrics.Has(n) {
				add(archive.HashedName{Hash: archive.HashOf(row.Name), Number: n})
			}
			return nil
		})
	})
}

func (c *archiveConversion) addNodeHashes() error {
	return c.addHashesInOrder(archive.KindNode, rows.GroupSize*len(c.idleGroups), func(tx *bbolt.Tx, add func(archive.HashedName)) error {
		for _, group := range c.idleGroups {
			ids, err := readNodeIDs(tx, group, c.state.nodeCount)
			if err != nil {
				return err
			}
			for _, name := range appendNodeHashes(nil, group, ids) {
				add(name)
			}
		}
		return nil
	})
}

func (c *archiveConversion) allGroups() archive.Range {
	return archive.Range{To: uint32(len(c.boundsByGroup))}
}

func (c *archiveConversion) archiveIdleMetrics() error {
	return c.inBatches("label sets", &c.idleMetrics, c.policy.maxPerPass, func(tx *rowTx, part []uint32) error {
		_, err := tx.archiveMetrics(part, c.allGroups())
		return err
	})
}

func (c *archiveConversion) writeLivenessOfBusyMetrics() error {
	idleGroups := newNodeSet(c.idleGroups)
	return c.inBatches("liveness", &c.busyMetrics, c.policy.maxPerPass, func(tx *rowTx, part []uint32) error {
		summaries, err := tx.view.summariseLiveness(part, c.allGroups())
		for i, l := range summaries {
			if l.Groups.Intersects(idleGroups) {
				tx.archive.PutLiveness(part[i], l.Liveness)
			}
		}
		return err
	})
}

// deleteArchivedLayouts goes through the table of layout records once. Deleting the records with their metrics
// would rewrite most of that table in each transaction.
func (c *archiveConversion) deleteArchivedLayouts() error {
	for from, isDone := make([]byte, len(MarkKey{})), false; !isDone; {
		err := c.update(func(tx *rowTx) error {
			keys, next, err := c.findArchivedLayouts(tx, from)
			tx.deleteLayouts(keys)
			from = next
			isDone = next == nil
			return err
		})
		if err != nil {
			return err
		}

		if !isDone {
			c.reportProgress("bucket edges", int(from[0]), math.MaxUint8)
		}
	}
	return nil
}

// findArchivedLayouts examines some marks from a key on, and returns the key at which to continue, or nil.
func (c *archiveConversion) findArchivedLayouts(tx *rowTx, from []byte) (keys []MarkKey, next []byte, _ error) {
	table := tx.writer.Tx.Bucket([]byte(marks.TablesOf(tx.writer.Tx).Layouts()))
	if table == nil {
		return nil, nil, nil
	}

	cursor := table.Cursor()
	examined := 0
	for key, _ := cursor.Seek(from); key != nil; key, _ = cursor.Next() {
		if examined++; examined > 2*c.policy.maxPerPass {
			return keys, slices.Clone(key), nil
		}
		if len(key) != len(MarkKey{}) || !layout.IsKey(MarkKey(key)) {
			continue
		}

		numbers, err := tx.archive.FindHash(archive.KindMetric, archive.HashOfLayoutKey(MarkKey(key)))
		if err != nil {
			return nil, nil, err
		}
		if slices.ContainsFunc(numbers, func(n uint32) bool { return !c.busyMetrics.Has(n) }) {
			keys = append(keys, MarkKey(key))
		}
	}
	return keys, nil, nil
}

// writeTotalSummaries describes the archived metrics of each total that is switched on.
func (c *archiveConversion) writeTotalSummaries() error {
	l := &loadedFile{state: c.state, cluster: c.cluster, catalogue: newCatalogue()}
	if err := c.file.Read(l.readTotalRecords); err != nil {
		return err
	}

	for i, g := range l.catalogue.totalSets {
		if l.totalSets[i].Retired {
			continue
		}
		if err := c.update(func(tx *rowTx) error { return writeSummariesOfSet(tx, g) }); err != nil {
			return err
		}
		c.reportProgress("totals", i, len(l.totalSets))
	}
	return nil
}

func writeSummariesOfSet(tx *rowTx, g *totalSet) error {
	metrics, err := tx.view.readFamily(context.Background(), g.family.name, seesAllMetrics)
	if err != nil {
		return err
	}
	draft := newTotalsDraft(g.totalSetKey)
	err = metrics.each(anyTime, func(sets labelSets, positions *rows.NodeSet) error { return draft.add(tx.catalogue, sets, positions) })

	for _, t := range g.totals {
		if at, ok := draft.indexByValue[t.labelValue]; ok {
			tx.archive.PutTotalSummary(t.number, draft.totals[at].TotalSummary)
		}
	}
	return err
}
