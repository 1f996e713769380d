package load

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/query/overlap"
	"github.com/distributed-median-tracker/dmt/window"
)

// The IDs of a load outlive a delete of its values. So a load looks for the rows that it is about to skip. If the
// cluster has none of them, the whole file is loaded once more. If it has only some, the file is refused, because a
// sketch cannot tell which rows those are.

const (
	// reloadID derives the producer IDs for a file whose own ID is used up. They are numbered, so that such a load can
	// be resumed.
	reloadID = "reload "

	// abandonedID derives a marker from such an ID: the load must not be resumed.
	abandonedID = "abandoned"

	// maxReloads is the number of those IDs. Further loads of the same rows in a week cannot be resumed.
	maxReloads = 16

	// maxCensusBins bounds the traffic with which a load looks for a file's rows. With fewer bins, the buckets get
	// wider, and other values of a series hide a short delete more often.
	maxCensusBins = 1 << 13
)

// census says whether the values that earlier loads have sent are stored. It leaves out expired rows.
type census struct{ mayHaveSome, lacksSome bool }

// planForDeletedRows changes the plan of a file if the cluster lacks rows of the earlier loads.
func (l *loader) planForDeletedRows(ctx context.Context, f *loadFile, tiers window.Tiers) error {
	// Rejected values are missing too, but the user may yet load them from the file in which they were saved.
	plan := f.plan
	if !plan.hasEarlierRows() || plan.hasRejections() {
		return nil
	}

	c, err := l.takeCensus(ctx, f, tiers)
	switch {
	case err == nil && !c.lacksSome:
		return nil
	case err != nil && !l.args.allowOverlap:
		return explainFailedComparison(err)
	case err != nil && !l.clusterHasNoValuesInRange(ctx, f):
		return ctx.Err() // --allow-overlap does without the census
	}

	if c.mayHaveSome {
		f.plan.mayLackRows = true
		return nil
	}

	_, next, err := l.findReloadIDs(ctx, f.contentID)
	if err != nil {
		return err
	}
	f.plan = planReload(f, next)
	return l.fetchRecordsOfPlan(ctx, f.plan)
}

// findReloadIDs returns the last reload ID of some rows that has been used, or zero, and an unused one.
func (l *loader) findReloadIDs(ctx context.Context, content [16]byte) (last, next [16]byte, _ error) {
	ids := make([][16]byte, maxReloads)
	for i := range ids {
		ids[i] = deriveProducerID(fmt.Sprint(reloadID, i), content)
	}
	known, err := l.fetchKnownProducerIDs(ctx, ids)
	if err != nil {
		return last, next, err
	}

	_, _ = rand.Read(next[:]) // crypto/rand.Read never fails
	for _, id := range slices.Backward(ids) {
		if known[id] {
			return id, next, nil
		}
		next = id
	}
	return last, next, nil
}

// resumeReload lets the first part of a plan finish the last reload of its rows, whose done marker precedes them.
func (l *loader) resumeReload(ctx context.Context, part *plannedRowRange) error {
	if !part.alreadySent {
		return nil
	}
	last, _, err := l.findReloadIDs(ctx, part.contentID)
	if err != nil || isZeroID(last) {
		return err
	}

	known, err := l.fetchKnownProducerIDs(ctx, [][16]byte{deriveProducerID(abandonedID, last)})
	if err == nil && len(known) == 0 {
		part.id = last
		part.alreadySent = false
	}
	return err
}

// abandonReload keeps later loads from finishing a reload of the rows that --again is about to send.
func (l *loader) abandonReload(ctx context.Context, part *plannedRowRange) error {
	last, _, err := l.findReloadIDs(ctx, part.contentID)
	if err == nil && !isZeroID(last) {
		part.markerIDsBeforeSend = append(part.markerIDsBeforeSend, deriveProducerID(abandonedID, last))
	}
	return err
}

// planReload returns a plan that sends all rows of a file, although its present plan has earlier loads.
func planReload(f *loadFile, id [16]byte) loadPlan {
	plan := planFullLoad(f, id)
	if f.plan.oldRowCount < f.rowCount && len(f.plan.knownRows) == 0 {
		plan = planResumedLoad(f, nil) // the file has grown, so its own ID is unused
	}
	plan.newRows = f.rows

	// To finish an earlier load would repeat rows of this one, so those are marked as done. A later load finds a
	// reload ID by the done marker of its rows.
	part := &plan.parts[0]
	for _, old := range f.plan.parts {
		if old.isEarlier || part.id == id && old.end == f.rowCount {
			done := deriveProducerID(doneID, old.contentID)
			part.markerIDsBeforeSend = slices.Concat(part.markerIDsBeforeSend, f.resumeHintIDs(old.end),
				[][16]byte{deriveProducerID(trackedID, done), done})
		}
	}
	return plan
}

// refuseMissingRows returns an error if the cluster lacks rows of the earlier loads, all of which must be finished.
func (l *loader) refuseMissingRows(ctx context.Context, f *loadFile, tiers window.Tiers, say func(string, ...any)) error {
	c, err := l.takeCensus(ctx, f, tiers)
	if err != nil || !c.lacksSome {
		return err
	}

	const text = "the cluster lacks some of the rows that were loaded before, as after a delete"
	if l.args.judgeNew {
		say("%s: %s", f.name, text)
		return nil
	}
	return missingRowsError{cli.Failuref("%s, and a load cannot send only those. To store the whole file, remove its other "+
		"values with dmt delete, and load it with --again. To load only its new rows, add --judge-new-rows", text)}
}

// missingRowsError is a refusal that a repeated command would meet again.
type missingRowsError struct{ error }

func (e missingRowsError) Unwrap() error { return e.error }

// takeCensus looks for the rows of earlier loads. Values from other sources can hide a shortfall.
func (l *loader) takeCensus(ctx context.Context, f *loadFile, tiers window.Tiers) (c census, _ error) {
	isKept, err := l.fetchRetentionFilter(ctx, tiers)
	if err != nil {
		return c, err
	}

	valuesByNode := make(map[nodeKey]*nodeValues)
	empty := overlap.Series{Widths: widthsOf(tiers), MaxBins: maxCensusBins / len(f.rows.spans)}
	err = l.eachRow(ctx, f, func(r *datafile.Row, isNew bool) {
		if isNew || r.Line == f.plan.lineLoadedWithoutNewline || !isKept(r) {
			return
		}

		values := valuesByNode[keyOf(r)]
		if values == nil {
			values = &nodeValues{added: rowValues{Series: empty, metrics: make(map[string]bool)}}
			valuesByNode[keyOf(r)] = values
		}
		values.added.addRow(l.metricOf(r), r)
	})
	if err != nil {
		return census{}, err
	}

	spans := make(spanByNode)
	for key, values := range valuesByNode {
		spans[key] = values.added.span
	}

	for _, keys := range spans.groupByName() {
		for len(keys) > 0 {
			req := l.newRequestWithValues(keys, spans, valuesByNode)

			// The adjacent buckets have other values.
			exact := l.newCompareRequest(keys[:len(req.GetNodes())], spans)
			req.From, req.To = exact.GetFrom(), exact.GetTo()

			// A large file has wide buckets, of which the member has far fewer to read. Each width divides the next.
			finest := window.Width(math.MaxUint32)
			for _, key := range keys[:len(req.GetNodes())] {
				finest = min(finest, valuesByNode[key].added.Widths[0])
			}
			req.MergeToS = uint32(finest)

			res, err := l.callCompareLoad(ctx, req)
			if err != nil {
				return census{}, err
			}

			c.mayHaveSome = c.mayHaveSome || res.GetMayHaveAdded()
			c.lacksSome = c.lacksSome || !res.GetHasAllAdded()
			keys = keys[len(req.GetNodes()):]
		}
	}

	// A wide bucket may have only other values, from beyond the time of the node's rows.
	if c.mayHaveSome && c.lacksSome {
		stored, err := l.fetchStoredTimes(ctx, spans)
		return census{mayHaveSome: len(stored) > 0, lacksSome: true}, err
	}
	return c, nil
}

// fetchRetentionFilter returns a function that reports whether the cluster should still have a row.
func (l *loader) fetchRetentionFilter(ctx context.Context, tiers window.Tiers) (func(*datafile.Row) bool, error) {
	ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
	defer cancel()

	// A gateway has no rules, and a token for loading may lack read permission.
	rules, err := l.client.RetentionRules(ctx, nil)
	if err != nil && !cli.IsDenied(err) && !errors.As(err, new(*client.RefusedError)) {
		return nil, err
	}

	// A bucket can expire during the load, and the clocks may differ.
	now := time.Now().Add(window.MaxFuture).Unix()
	cutoffByName := make(map[string]int64)
	return func(r *datafile.Row) bool {
		name := keyOf(r).name
		cutoff, ok := cutoffByName[name]
		if !ok {
			cutoff = max(tiers.MaxPast(now), l.retentionCutoff, cutoffOfRules(rules.Rules, l.nameOf(keyOf(r)), now))
			cutoffByName[name] = cutoff
		}
		return r.Unix >= cutoff
	}, nil
}

// cutoffOfRules returns a time from which no matching rule has removed values of a name.
func cutoffOfRules(rules []client.RetentionRule, name string, now int64) int64 {
	cutoff := window.MinTime
	for _, rule := range rules {
		age, err := window.ParseDuration(rule.MaxAge) // fails for "forever"
		if matches, _ := path.Match(rule.Pattern, name); matches && err == nil {
			cutoff = max(cutoff, now-int64(age/time.Second))
		}
	}
	return cutoff
}
