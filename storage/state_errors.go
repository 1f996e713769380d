package storage

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	// ErrClosed is returned by every method after Close.
	ErrClosed = errors.New("storage: closed")

	// ErrLocked is returned by Open when another process has the file open.
	ErrLocked = boltfile.ErrLocked

	// ErrFailed is returned by every method after the first failed write or sync. The process must
	// stop, because the content of the disk is unknown.
	ErrFailed = errors.New("storage: stopped after a failed write")

	// ErrNotInitialised is returned until a KindInit entry has been applied.
	ErrNotInitialised = errors.New("storage: not initialised: not a member of a cluster yet")

	// ErrCluster is returned by Replace for a file of another cluster.
	ErrCluster = errors.New("storage: the file belongs to another cluster")

	// ErrForgotten is returned by CoveredBy for a file that lacks writes which this member has
	// applied.
	ErrForgotten = errors.New("storage: the file lacks writes that this member has applied")

	// ErrReadOnly is returned by operations that would modify a file opened with OpenReadOnly.
	ErrReadOnly = errors.New("storage: file is open read-only")

	// ErrSlow is returned by a snapshot reader that was aborted because its consumer is too slow.
	ErrSlow = errors.New("storage: snapshot stream aborted: receiver read too slowly")

	// ErrSlowReader is returned by a streamed query that was aborted because its consumer is too
	// slow.
	ErrSlowReader = errors.New("storage: query aborted: client read too slowly")
)

// UnknownMetricError reports that a metric has no values. It matches window.ErrUnknownMetric.
type UnknownMetricError struct {
	Cause          string // names the metric, for people
	AllQuarantined bool   // the metric has values, but quarantines hide them all
}

func (e UnknownMetricError) Error() string { return e.Cause + ": " + window.ErrUnknownMetric.Error() }
func (e UnknownMetricError) Unwrap() error { return window.ErrUnknownMetric }

// WithNote returns e with a further sentence, unless that is empty.
func (e UnknownMetricError) WithNote(note string) UnknownMetricError {
	if note != "" {
		e.Cause += "; " + note
	}
	return e
}

// DamagedError reports a corrupt or missing record in the state file. The operation fails rather
// than return a result without that record.
type DamagedError struct {
	// Table names the table, "nodes/10s" for example.
	Table string
	// Key describes the record, by metric, node and bucket where these apply.
	Key string
	Err error
}

// Error returns the table, the key and the cause.
func (e *DamagedError) Error() string {
	return fmt.Sprintf("storage: %s in %s: %s: %v", textmatch.DamagedRecord, e.Table, e.Key, e.Err)
}

// Unwrap returns the cause.
func (e *DamagedError) Unwrap() error { return e.Err }

// newDamagedError returns the error for a corrupt record of a table.
func newDamagedError(table, key string, err error) *DamagedError {
	return &DamagedError{table, key, err}
}

// damagedIn returns a function that builds the errors for the corrupt records of a table.
func damagedIn(table string) func(key string, err error) error {
	return func(key string, err error) error { return newDamagedError(table, key, err) }
}

// fleetScanError returns the error for fleet rows of unknown metrics that could not be read.
func fleetScanError(w window.Width, from int64, err error) error {
	return newDamagedError(rows.FleetTable(w), fmt.Sprintf("rows from bucket %v on", w.Bucket(from)), err)
}

func checkRowCount(table string, count, want uint64) error {
	if count != want {
		return newDamagedError(table, "all", fmt.Errorf("table has %d records, want %d", count, want))
	}
	return nil
}

// describeRow describes a row for error messages.
func describeRow(metric, node string, b window.Bucket) string {
	return fmt.Sprintf("metric %q, node %q, bucket %v", metric, node, b)
}

// fleetRowNodeNumber is the node number that denotes a fleet row.
const fleetRowNodeNumber = ^uint32(0)

// readChecksummedValue reads a value, verifies its checksum and returns the payload.
func readChecksummedValue(tx *bbolt.Tx, table string, key []byte) ([]byte, error) {
	t := tx.Bucket([]byte(table))
	if t == nil {
		return nil, newDamagedError(table, fmt.Sprintf("%q", key), rows.ErrNoTable)
	}
	payload, err := rows.VerifyChecksum(table, key, t.Get(key))
	if err != nil {
		return nil, newDamagedError(table, fmt.Sprintf("%q", key), err)
	}
	return payload, nil
}

// readRecord reads and decodes a record that must exist. An error calls the record by the given name.
func readRecord[T any](tx *bbolt.Tx, table string, key []byte, name string, parse func([]byte) (T, error)) (record T, err error) {
	b, err := readChecksummedValue(tx, table, key)
	if err != nil {
		return record, err
	}
	if record, err = parse(b); err != nil {
		return record, newDamagedError(table, name, err)
	}
	return record, nil
}

// newRowWriter returns a writer that reports corrupt blocks as *DamagedError.
func newRowWriter(tx *bbolt.Tx) *rows.Writer {
	return rows.NewWriter(tx, damagedRecord)
}

// damagedRecord is newDamagedError for the packages below this one.
func damagedRecord(table, key string, err error) error { return newDamagedError(table, key, err) }

// errFound ends a scan at its first row.
var errFound = errors.New("found")

var errNoMetaTable = errors.New("not a state file: it has no meta table")
