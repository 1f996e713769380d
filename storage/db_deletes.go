package storage

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/internal/erasure"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// MaxDeletes limits the recorded deletes of a cluster. Each takes about 150 bytes of the state file.
	MaxDeletes = 10_000_000

	// maxOldDeletes limits oldDeleteList, which every flush writes and every query parses. It exceeds the list of any
	// earlier release.
	maxOldDeletes = 10_000
)

// CheckRecordable returns a *window.InputError if the cluster could not remember a valid delete exactly.
func (db *DB) CheckRecordable(d *Deletion) error {
	hidden := d.hideWith(erasure.Token)
	isWidened := strings.HasSuffix(hidden.Metric, "{*}") && !strings.HasSuffix(d.Metric, "{*}")

	db.mu.RLock()
	defer db.mu.RUnlock()

	e := &window.InputError{Field: "metric", Reason: window.ReasonTooMany}
	switch s := &db.appliedState; {
	case isWidened:
		e.Message = "has too many labels to be recorded: name only those that tell its label sets from the others, and end it with *"
	case s.deleteSerial >= MaxDeletes:
		e.Limit = fmt.Sprint(MaxDeletes)
		e.Message = "the cluster has recorded " + e.Limit + " deletes, which is the limit: quarantine the values, or give their name a retention rule"
	case len(s.oldDeletes) >= maxOldDeletes:
		e.Message = fmt.Sprintf("cluster format %d can record no further delete: upgrade all members, and start them without --hold-upgrade", db.cluster.Format)
	default:
		return nil
	}
	return e
}

// HasDeletes reports whether any delete is recorded.
func (db *DB) HasDeletes() bool {
	db.mu.RLock()
	defer db.mu.RUnlock()
	return db.appliedState.deleteRowCount > 0 || len(db.appliedState.oldDeletes) > 0
}

// EachDelete visits the recorded deletes of a metric name that overlap a span, newest first. They are in the form of
// Deletion.Hide. Their spans leave out the time before the metrics began, and after the delete.
func (db *DB) EachDelete(ctx context.Context, name string, span window.Span, visit func(Deletion)) error {
	return db.eachStoredDelete(ctx, name, func(r *deleteRecord) error {
		r.Span.From = max(r.Span.From, r.storedFrom)
		if r.Span.Overlaps(span) {
			visit(r.Deletion)
		}
		return nil
	})
}

// EachDeleteOfAnyName is EachDelete for all names and all time, but the spans begin with their windows.
func (db *DB) EachDeleteOfAnyName(ctx context.Context, visit func(Deletion)) error {
	return db.eachStoredDelete(ctx, "", func(r *deleteRecord) error {
		visit(r.Deletion)
		return nil
	})
}

// DeletesSince returns the serial and the time of a name's newest delete, or 0. It visits the deletes that have a higher serial than
// after, with their whole windows, and encoded for ParseHiddenDeletion. Only those of ClusterFormat11 have a serial.
func (db *DB) DeletesSince(ctx context.Context, name string, after int64, visit func(serial int64, span window.Span, hidden []byte)) (newest, clockMs int64, err error) {
	if !db.HasDeletes() {
		return 0, 0, nil
	}

	err = db.readCatalogue(ctx, func(v *view) error {
		for _, hasStoredSpan := range []bool{false, true} {
			_, err := wasFound(v.eachDelete(ctx, deleteRange{name, &hasStoredSpan}, func(r *deleteRecord) error {
				if r.serial > newest {
					newest, clockMs = r.serial, r.clockMs
				}
				if r.serial <= max(0, after) {
					return errFound
				}
				visit(r.serial, r.Span, r.appendWords(r.Deletion.append(nil)))
				return nil
			}))
			if err != nil {
				return err
			}
		}
		return nil
	})
	return newest, clockMs, err
}

// ParseHiddenDeletion decodes a delete of DB.DeletesSince, which is in the form of Deletion.Hide.
func ParseHiddenDeletion(hidden []byte) (Deletion, error) {
	r := binread.Reader{Rest: hidden}
	d := readDeletion(&r)
	d.readWords(&r)
	return d, r.Done()
}

// Exclusions returns the active quarantines and releases of a metric name in log order, and then the newest delete that
// EachDelete has, with its serial as Index. So the result changes with each command that excludes values on purpose. The
// caller must not modify Nodes.
func (db *DB) Exclusions(ctx context.Context, name string) ([]Ruling, error) {
	list, _ := db.Rulings()
	list = slices.DeleteFunc(list, func(r Ruling) bool { return !r.isActive() || window.Metric(r.Metric).Name() != name })

	_, err := wasFound(db.eachStoredDelete(ctx, name, func(r *deleteRecord) error {
		r.Span.From = max(r.Span.From, r.storedFrom)
		list = append(list, Ruling{Quarantine: Quarantine{Deletion: r.Deletion}, Index: uint64(r.serial)})
		return errFound
	}))
	return list, err
}

// eachStoredDelete visits the records that have a storedSpan, with their pastSpan.
func (db *DB) eachStoredDelete(ctx context.Context, name string, visit func(*deleteRecord) error) error {
	if !db.HasDeletes() {
		return nil
	}
	return db.readCatalogue(ctx, func(v *view) error {
		return v.eachDelete(ctx, deleteRange{name: name, hasStoredSpan: new(true)}, func(r *deleteRecord) error {
			if r.storedFrom == window.MaxTime {
				return nil
			}
			r.Span = r.pastSpan(v.cluster.Tiers.Base())
			return visit(r)
		})
	})
}
