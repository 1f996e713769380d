package server

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"time"

	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// reader serves reads from the local state. It is safe for concurrent use.
type reader struct {
	node      *raftfsm.Node
	forwarder *forwarder
	observe   queryObserver
}

// queryObserver is called for each successful query that merges sketches.
type queryObserver func(level window.Read, rowsMerged int, took time.Duration)

// newReader returns a Reader of node's state.
func newReader(node *raftfsm.Node, f *forwarder, observe queryObserver) *reader {
	return &reader{node: node, forwarder: f, observe: observe}
}

// Now returns the wall clock of the member.
func (r *reader) Now() time.Time { return r.node.Now() }

// Tiers returns the tiers of the cluster. It fails until the member has joined one.
func (r *reader) Tiers() (window.Tiers, error) {
	cluster, ok := r.node.Store().Cluster()
	if !ok {
		return nil, errNotHere
	}
	return cluster.Tiers, nil
}

// runRead is the path of every read. It retries read through an election, and
// then reauthorizes the caller, because catching up may have brought the
// cluster's first token.
func runRead[T any](ctx context.Context, r *reader, read func(context.Context) (T, error)) (T, error) {
	res, err := hold(ctx, r.forwarder, false, read)
	if err == nil {
		err = callerOf(ctx).mayStill()
	}
	return res, err
}

// checkable is a query that validates itself; see window.Query.Check.
type checkable[Q any] interface {
	Check(now time.Time, base window.Width) (Q, error)
}

// runQuery validates q against the cluster's tiers and passes the result to read.
func runQuery[Q checkable[Q], T any](ctx context.Context, r *reader, q Q, now time.Time, read func(context.Context, Q) (T, error)) (T, error) {
	return runRead(ctx, r, func(ctx context.Context) (zero T, err error) {
		tiers, err := r.Tiers()
		if err != nil {
			return zero, err
		}
		valid, err := q.Check(now, tiers.Base())
		if err != nil {
			return zero, err
		}
		return read(ctx, valid)
	})
}

// runStream is runQuery for a result in parts. A part that was sent cannot be
// taken back, so errors after the first one are not retried.
func runStream[P any](
	ctx context.Context, r *reader, q window.Query, now time.Time,
	read func(context.Context, window.Query, func(P) error) error, send func(window.Query, P) error,
) error {
	aborted, err := runQuery(ctx, r, q, now, func(ctx context.Context, q window.Query) (aborted, err error) {
		started := false
		err = read(ctx, q, func(part P) error {
			started = true
			return send(q, part)
		})
		if started {
			return err, nil
		}
		return nil, err
	})
	return cmp.Or(err, aborted)
}

// Query evaluates q. Relative times count from now.
func (r *reader) Query(ctx context.Context, q window.Query, now time.Time) (window.Answer, error) {
	began := time.Now()
	res, err := runQuery(ctx, r, q, now, r.node.Query)
	if err == nil {
		r.observe(q.Read, res.BucketsMerged, time.Since(began))
	}
	return res, err
}

// QueryStream is Query, but passes each part of the result to send as soon as
// it is computed, together with the validated query.
func (r *reader) QueryStream(ctx context.Context, q window.Query, now time.Time, send func(window.Query, window.Answer) error) error {
	began, merged := time.Now(), 0
	err := runStream(ctx, r, q, now, r.node.QueryStream, func(q window.Query, part window.Answer) error {
		merged = part.BucketsMerged
		return send(q, part)
	})
	if err == nil {
		r.observe(q.Read, merged, time.Since(began))
	}
	return err
}

// Sketches passes the stored rows that q selects to send, and returns the log index of their state.
func (r *reader) Sketches(ctx context.Context, q window.Query, now time.Time, send func([]storage.Row) error) (index uint64, err error) {
	read := func(ctx context.Context, q window.Query, send func([]storage.Row) error) (err error) {
		index, err = r.node.Sketches(ctx, q, send)
		return err
	}
	err = runStream(ctx, r, q, now, read, func(_ window.Query, rows []storage.Row) error { return send(rows) })
	return index, err
}

// Outliers returns the q.Top nodes that move the fleet's median the most.
func (r *reader) Outliers(ctx context.Context, q window.OutliersQuery, now time.Time) (window.Outliers, error) {
	return r.outliers(ctx, q, now, 0)
}

// RankNodes is Outliers without a limit on the number of nodes.
func (r *reader) RankNodes(ctx context.Context, q window.OutliersQuery, now time.Time) (window.Outliers, error) {
	return r.outliers(ctx, q, now, math.MaxInt)
}

func (r *reader) outliers(ctx context.Context, q window.OutliersQuery, now time.Time, minTop int) (window.Outliers, error) {
	began := time.Now()
	res, err := runQuery(ctx, r, q, now, func(ctx context.Context, q window.OutliersQuery) (window.Outliers, error) {
		q.Top = max(q.Top, minTop)
		return r.node.Outliers(ctx, q)
	})
	if err == nil {
		r.observe(q.Read, res.BucketsMerged, time.Since(began))
	}
	return res, err
}

// catchUpFor is how long a person waits for a leader. Most elections are over by then.
const catchUpFor = 3 * time.Second

// catchUp makes this member as fresh as read asks, for a page or a panel, whose questions
// can then be stale. If read is empty and no leader helps, what this member has is better
// than nothing: notice says how old that is.
func (r *reader) catchUp(ctx context.Context, read string, zone *time.Location) (notice string, err error) {
	level, err := window.ParseRead(read)
	if err != nil {
		return "", err
	}
	until := time.Now().Add(catchUpFor)
	if view := r.forwarder.Leader(); view.address == "" {
		until = view.since.Add(catchUpFor)
	}
	ctx, cancel := context.WithDeadline(ctx, until)
	defer cancel()
	behind := r.node.CatchUp(ctx, level)
	if err := callerOf(ctx).mayStill(); err != nil || behind == nil || read != "" {
		return "", cmp.Or(err, behind)
	}
	at := func(t time.Time) string { return t.In(zone).Format("2006-01-02 15:04:05 -0700") }
	why := "this member is behind its leader"
	if view := r.forwarder.Leader(); view.address == "" {
		why = "no leader since " + at(view.since)
	}
	return fmt.Sprintf("may be out of date: %s; %s has all values up to %s", why, r.node.ID(), at(time.UnixMilli(r.node.ClockMs()))), nil
}
