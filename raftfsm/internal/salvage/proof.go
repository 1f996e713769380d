package salvage

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"path/filepath"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm/internal/datadir"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The proof compares the directory's rows with those of a backup of the cluster, for each metric,
// node and bucket. A quarantined value counts like any other, because a release brings it back.
// The cluster's row is one of:
//
//   - Equal. The cluster has the values.
//   - Lacking: one of its bins has fewer values.
//   - Larger in every bin. Later writes may have covered up a loss, so this proves something only if
//     the cluster has a receipt for every write that the row can hold: a sequence number, a request's
//     hash or a checkpoint. Compare finds the writes without one.

// Proof lists the data that only the directory has, apart from Salvage.Missing.
type Proof struct {
	// Lacking has lower bounds on the values that the cluster lacks.
	Lacking []Values
	// Unproven counts the values of buckets in which the cluster has more, but may have got them
	// from other writes. It also counts those of waiting scrapes that the cluster may never have got.
	Unproven []Values
	// Commands are the deletes, quarantines, changes of retention and revocations whose effect the
	// cluster lacks. A token's entry has secrets if it was only rotated.
	Commands []storage.Entry
	// LostAllTokens is set if the directory has tokens, and the cluster has none.
	LostAllTokens bool
}

// Prove compares the directory with the file backup, a backup of the cluster that was taken after the
// last Compare. The directory has nothing more to give if the result is empty, and Missing and Merged
// are 0. Values past the directory's own retention do not count.
//
// The directory must have no unreadable part. Prove leaves a copy of its state file in tempDir.
// progress, if not nil, is called with the number of rows read.
func (s *Salvage) Prove(ctx context.Context, backup, tempDir string, progress func(rows uint64)) (_ Proof, err error) {
	cluster, err := storage.OpenReadOnly(backup)
	if err != nil {
		return Proof{}, fmt.Errorf("raftfsm: read the cluster's backup: %w", err)
	}
	defer func() { err = errors.Join(err, cluster.Close()) }()

	settings, _ := cluster.Cluster()
	if settings.ID != s.ClusterID {
		return Proof{}, &OtherClusterError{Dir: s.ClusterID, Cluster: settings.ID}
	}

	own, err := datadir.OpenReplayedCopy(ctx, s.dir, filepath.Join(tempDir, "directory.db"))
	if err != nil {
		return Proof{}, fmt.Errorf("raftfsm: copy the state of %s: %w", s.dir, err)
	}
	defer func() { err = errors.Join(err, own.Kill()) }()

	p := Proof{Commands: s.findLostSettings(own, cluster), LostAllTokens: len(own.Tokens()) > 0 && len(cluster.Tokens()) == 0}
	if err := expireUntilNow(own, cluster); err != nil {
		return Proof{}, fmt.Errorf("raftfsm: apply the retention of %s: %w", s.dir, err)
	}

	c := &rowComparison{
		salvage: s, progress: progress, merger: sketch.NewAccumulator(settings.Precision), precision: settings.Precision,
		rows: make(map[seriesKey]*rowPair), lacking: make(valueCountsBySeries), unproven: make(valueCountsBySeries),
		explained: make(map[seriesKey]uint64),
	}
	if c.deletes, err = findUnrecordedDeletes(ctx, own, cluster); err == nil {
		err = c.run(ctx, own, cluster)
	}
	if err == nil {
		err = findUnprovenScrapes(ctx, own, cluster, c.unproven)
	}
	if err != nil {
		return Proof{}, fmt.Errorf("raftfsm: compare %s with the cluster: %w", s.dir, err)
	}

	p.Lacking, p.Unproven = c.lacking.sortedList(s.baseWidth()), c.unproven.sortedList(s.baseWidth())
	deletes, err := c.deletes.lost()
	p.Commands = append(deletes, p.Commands...)
	return p, err
}

// expireUntilNow drops the values that the member's own retention would have dropped by now. The
// cluster's retention excuses nothing, because it may be shorter by mistake.
func expireUntilNow(own, cluster *storage.DB) error {
	// One clock that is far ahead must not make everything look expired.
	nowMs, _ := cluster.ClockHeld()
	nowMs = min(nowMs, time.Now().UnixMilli())
	if nowMs <= own.ClockMs() {
		return nil
	}

	index, term := own.Applied()
	_, err := own.Apply(&storage.Entry{Index: index + 1, Term: term, ClockMs: nowMs, Kind: storage.KindAcceptClock})
	return err
}

// rowCursor reads the rows of a DB one at a time, in the order of storage.DB.Walk.
type rowCursor struct {
	row   storage.Row
	isEnd bool
	err   error // valid once isEnd is set

	next func() (storage.Row, bool)
	stop func()
}

func newRowCursor(ctx context.Context, db *storage.DB) *rowCursor {
	c := new(rowCursor)
	c.next, c.stop = iter.Pull(func(yield func(storage.Row) bool) {
		_, c.err = db.Walk(ctx, func(r storage.Row) error {
			if !yield(r) {
				return context.Canceled
			}
			return nil
		})
	})
	c.advance()
	return c
}

func (c *rowCursor) advance() {
	row, ok := c.next()
	c.row, c.isEnd = row, !ok
}

// rowPair holds the encoded sketches of a series in one span. Either may be nil.
type rowPair [2][]byte

// Indexes of a rowPair.
const (
	inDirectory = iota
	inCluster
)

// rowComparison holds the state of one call to Prove.
type rowComparison struct {
	salvage   *Salvage
	deletes   *deleteSuspects
	progress  func(rows uint64)
	merger    *sketch.Accumulator
	precision int

	rows     map[seriesKey]*rowPair // rows of the span that is being read
	rowCount uint64

	lacking, unproven valueCountsBySeries
	explained         map[seriesKey]uint64 // lacking values that Salvage.accountedFor has covered
}

// run compares all rows. It holds those of one bucket in memory.
func (c *rowComparison) run(ctx context.Context, own, cluster *storage.DB) error {
	cursors := [2]*rowCursor{inDirectory: newRowCursor(ctx, own), inCluster: newRowCursor(ctx, cluster)}
	defer cursors[inDirectory].stop()
	defer cursors[inCluster].stop()

	// Fleet rows come first. They repeat the node rows, unless those have expired.
	old := window.Span{From: own.KeptFrom(), To: own.KeptFrom()}
	for side, cursor := range cursors {
		for ; !cursor.isEnd && cursor.row.Node == window.AllNodes; cursor.advance() {
			if cursor.row.Bucket.Start >= old.To {
				continue
			}
			old.From = min(old.From, cursor.row.Bucket.Start)
			if err := c.add(side, cursor.row); err != nil {
				return err
			}
		}
	}

	for span, ok := old, true; ok; span, ok = nextSpan(cursors) {
		for side, cursor := range cursors {
			for ; !cursor.isEnd && cursor.row.Bucket.Start < span.To; cursor.advance() {
				if err := c.add(side, cursor.row); err != nil {
					return err
				}
			}
		}
		if err := cmp.Or(cursors[inDirectory].err, cursors[inCluster].err, c.judgeRows(span)); err != nil {
			return err
		}
	}
	return nil
}

// nextSpan returns the earliest bucket of the two cursors. If only one side has rolled that time
// up, it is the wider bucket.
func nextSpan(cursors [2]*rowCursor) (span window.Span, ok bool) {
	for _, cursor := range cursors {
		if cursor.isEnd {
			continue
		}
		next := cursor.row.Bucket.Span()
		if !ok || next.From < span.From || next.From == span.From && next.To > span.To {
			span, ok = next, true
		}
	}
	return span, ok
}

// add merges a row into its side of the series' pair.
func (c *rowComparison) add(side int, r storage.Row) (err error) {
	c.rowCount++
	if c.progress != nil {
		c.progress(c.rowCount)
	}

	key := seriesKey{string(r.Metric), r.Node}
	pair := c.rows[key]
	if pair == nil {
		pair = new(rowPair)
		c.rows[key] = pair
	}
	if pair[side] == nil {
		pair[side] = bytes.Clone(r.Sketch)
		return nil
	}

	c.merger.Reset(c.precision)
	if err := errors.Join(c.merger.MergeBinary(pair[side]), c.merger.MergeBinary(r.Sketch)); err != nil {
		return err
	}
	pair[side], err = c.merger.AppendBinary(pair[side][:0])
	return err
}

// judgeRows records the differences in the rows that have been added, and forgets them.
func (c *rowComparison) judgeRows(span window.Span) error {
	defer clear(c.rows)
	s := c.salvage

	for key, pair := range c.rows {
		c.deletes.noteSeries(key, window.Span{})
		if bytes.Equal(pair[inDirectory], pair[inCluster]) {
			continue
		}
		if pair[inDirectory] == nil {
			c.deletes.noteSeries(key, span)
			continue
		}

		own, cluster := sketch.New(c.precision), sketch.New(c.precision)
		err := own.UnmarshalBinary(pair[inDirectory])
		if err == nil && pair[inCluster] != nil {
			err = cluster.UnmarshalBinary(pair[inCluster])
		}
		if err != nil {
			return fmt.Errorf("decode %s of node %s: %w", key.metric, key.node, err)
		}
		if cluster.Count() > own.Count() {
			c.deletes.noteSeries(key, span)
		}

		switch lacking := countLacking(own, cluster); {
		case lacking > 0 && !c.explain(key, span, lacking):
			c.lacking.addSpan(key, span, lacking)
		case lacking == 0 && (span.From*1000 <= s.noReceiptUntilMs || s.seriesWithoutReceipt[key]):
			c.unproven.addSpan(key, span, own.Count())
		}
	}
	return nil
}

// explain reports whether the log accounts for values that a row of the cluster lacks.
func (c *rowComparison) explain(key seriesKey, span window.Span, values uint64) bool {
	known := c.salvage.accountedFor[key]
	if known == nil || span.To <= known.Span.From || span.From >= known.Span.To || c.explained[key]+values > known.Values {
		return false
	}
	c.explained[key] += values
	return true
}

// countLacking returns a lower bound on the values of own that are not in cluster. It is 0 only if
// cluster has at least as many in every bin. The sketches must differ.
func countLacking(own, cluster *sketch.Sketch) uint64 {
	if own.Count() >= cluster.Count() {
		return max(own.Count()-cluster.Count(), 1)
	}

	// The two may have bins of different widths. But adding a part to its whole changes no bin's
	// bounds, and at most doubles its count.
	room := make(map[sketch.Bin]uint64)
	for b := range cluster.Bins() {
		room[boundsOf(b)] += 2 * b.Count
	}
	sum := cluster.Clone()
	sum.Merge(own)
	for b := range sum.Bins() {
		if b.Count > room[boundsOf(b)] {
			return 1
		}
		room[boundsOf(b)] -= b.Count
	}
	return 0
}

func boundsOf(b sketch.Bin) sketch.Bin {
	b.Count = 0
	return b
}
