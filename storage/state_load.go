package storage

import (
	"errors"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/distributed-median-tracker/dmt/internal/fileops"
	"github.com/distributed-median-tracker/dmt/storage/internal/boltfile"
	"github.com/distributed-median-tracker/dmt/storage/internal/dedup"
	"github.com/distributed-median-tracker/dmt/storage/internal/marks"
	"github.com/distributed-median-tracker/dmt/storage/internal/rows"
)

// loadedFile is the part of a state file that Open reads into memory.
type loadedFile struct {
	state           state
	cluster         Cluster
	raftConfig      raftConfiguration
	catalogue       *catalogue
	storedProducers *dedup.Stored
	marks           *marks.Table
	totalSets       []storedTotalSet
}

// loadFile loads a state file. It first creates the tables if the file is empty.
func loadFile(g *boltfile.File) (*loadedFile, error) {
	l := new(loadedFile)
	err := fileops.Guard(func() error {
		empty := false
		if err := g.View(func(tx *bbolt.Tx) error {
			name, _ := tx.Cursor().First()
			empty = name == nil
			return nil
		}); err != nil {
			return err
		}
		if empty {
			if err := g.Update(createTables); err != nil {
				return err
			}
		}
		return g.View(l.read)
	})
	return l, err
}

func createTables(tx *bbolt.Tx) error {
	for _, name := range []string{rows.TableMeta, rows.TableMetrics, rows.TableNodes, rows.TableProducers} {
		if _, err := tx.CreateBucket([]byte(name)); err != nil {
			return err
		}
	}
	w := newRowWriter(tx)
	w.CreateBlocks(rows.TableSeries)
	w.Put(rows.TableMeta, []byte(metaKeyFormat), appendFormat(nil, 0))
	w.Put(rows.TableMeta, []byte(metaKeyState), new(state).append(nil))
	// Write empty values, so that a missing key always means corruption.
	w.Put(rows.TableMeta, []byte(metaKeyCluster), nil)
	w.Put(rows.TableMeta, []byte(metaKeyConfiguration), nil)
	dedup.NewStored(dedup.NewTable()).Write(w)
	return w.Err
}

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

// read loads everything except the sketch rows.
func (l *loadedFile) read(tx *bbolt.Tx) error {
	if tx.Bucket([]byte(rows.TableMeta)) == nil {
		return errors.New("not a state file: it has no meta table")
	}
	_, err := readFormat(tx) // check the format first: a newer one may change any other record
	if err != nil {
		return err
	}
	if l.state, err = readState(tx); err != nil {
		return err
	}
	if l.cluster, err = readCluster(tx); err != nil {
		return err
	}
	if n := len(l.state.rolledUpUntil); n != len(l.cluster.Tiers) {
		return newDamagedError(rows.TableMeta, metaKeyState, fmt.Errorf("record has %d tiers, want %d", n, len(l.cluster.Tiers)))
	}
	if l.raftConfig, err = readConfiguration(tx); err != nil {
		return err
	}
	l.raftConfig.encoded = append([]byte(nil), l.raftConfig.encoded...)
	if l.catalogue, err = readCatalogue(tx, l.state); err != nil {
		return err
	}
	if err := l.readTotals(tx); err != nil {
		return err
	}
	if err := l.readLiveness(tx); err != nil {
		return err
	}
	if err := l.readGaps(tx); err != nil {
		return err
	}
	if l.storedProducers, err = readProducers(tx); err != nil {
		return err
	}
	l.marks, err = marks.Load(tx, l.state.markCount, damagedIn(rows.TableMarks))
	return err
}

func readState(tx *bbolt.Tx) (state, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyState))
	if err != nil {
		return state{}, err
	}
	s, err := parseState(b)
	if err != nil {
		return state{}, newDamagedError(rows.TableMeta, metaKeyState, err)
	}
	if s.cutoffs.nodeRows == nil { // the file predates retention cutoffs
		s.initTiers(len(s.rolledUpUntil))
	}
	return s, nil
}

// readCluster returns the zero Cluster for a file that is not initialised.
func readCluster(tx *bbolt.Tx) (Cluster, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyCluster))
	if err != nil || len(b) == 0 {
		return Cluster{}, err
	}
	c, err := parseCluster(b)
	if err != nil {
		return Cluster{}, newDamagedError(rows.TableMeta, metaKeyCluster, err)
	}
	format, err := readFormat(tx)
	c.Format = format.clusterFormat
	return c, err
}

func readConfiguration(tx *bbolt.Tx) (raftConfiguration, error) {
	b, err := readChecksummedValue(tx, rows.TableMeta, []byte(metaKeyConfiguration))
	if err != nil || len(b) == 0 {
		return raftConfiguration{}, err
	}
	c, err := parseConfiguration(b)
	if err != nil {
		return raftConfiguration{}, newDamagedError(rows.TableMeta, metaKeyConfiguration, err)
	}
	return c, nil
}

func readProducers(tx *bbolt.Tx) (*dedup.Stored, error) {
	read := func(key []byte) ([]byte, error) { return readChecksummedValue(tx, rows.TableProducers, key) }
	return dedup.Load(read, damagedIn(rows.TableProducers))
}

// readCatalogue reads the metric names and node IDs, which are numbered without gaps.
func readCatalogue(tx *bbolt.Tx, s state) (*catalogue, error) {
	c := newCatalogue()
	for _, table := range []string{rows.TableMetrics, rows.TableNodes, rows.TableSeries, rows.TableProducers} {
		if tx.Bucket([]byte(table)) == nil {
			return nil, newDamagedError(table, "all", rows.ErrNoTable)
		}
	}
	var key []byte
	for n := range s.metricCount {
		row, err := readMetricRow(tx, n)
		if err != nil {
			return nil, err
		}
		m, isNew := c.ensureMetric(row.Name)
		if len(row.LowResolutionSpans) > 0 {
			c.markLowResolution(m)
		}
		if !isNew {
			return nil, newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %d", n), fmt.Errorf("metric %q is in the catalogue twice", row.Name))
		}
	}
	for n := range s.nodeCount {
		key = rows.NumberKey(key[:0], n)
		b, err := rows.VerifyChecksum(rows.TableNodes, key, tx.Bucket([]byte(rows.TableNodes)).Get(key))
		var id string
		if err == nil {
			id, err = rows.ParseNodeRow(b)
		}
		if err != nil {
			return nil, newDamagedError(rows.TableNodes, fmt.Sprintf("node %d", n), err)
		}
		if _, isNew := c.ensureNode(id); !isNew {
			return nil, newDamagedError(rows.TableNodes, fmt.Sprintf("node %d", n), fmt.Errorf("node %q is in the catalogue twice", id))
		}
	}
	c.loadSeriesAndTimeBounds(tx)
	return c, nil
}

// readMetricRow reads the catalogue record of a metric. For a total, only Ends is set.
func readMetricRow(tx *bbolt.Tx, n uint32) (rows.MetricRow, error) {
	if n >= rows.FirstTotal {
		row, err := readTotalRow(tx, n)
		return rows.MetricRow{Ends: row.Ends}, err
	}
	key := rows.NumberKey(nil, n)
	b, err := rows.VerifyChecksum(rows.TableMetrics, key, tx.Bucket([]byte(rows.TableMetrics)).Get(key))
	var row rows.MetricRow
	if err == nil {
		row, err = rows.ParseMetricRow(b)
	}
	if err != nil {
		return rows.MetricRow{}, newDamagedError(rows.TableMetrics, fmt.Sprintf("metric %d", n), err)
	}
	return row, nil
}

// readFlushedState reads the FlushedState from the meta table.
func readFlushedState(tx *bbolt.Tx) (FlushedState, error) {
	s, err := readState(tx)
	if err != nil {
		return FlushedState{}, err
	}
	c, err := readConfiguration(tx)
	if err != nil {
		return FlushedState{}, err
	}
	f := FlushedState{Index: s.index, Term: s.term, ClockMs: s.clockMs, ConfigurationIndex: c.index}
	if c.index > 0 {
		f.Configuration = append([]byte{}, c.encoded...)
	}
	f.Cluster, err = readCluster(tx)
	return f, err
}

// newRowWriter returns a writer that reports corrupt blocks as *DamagedError.
func newRowWriter(tx *bbolt.Tx) *rows.Writer {
	return rows.NewWriter(tx, func(table, key string, err error) error { return newDamagedError(table, key, err) })
}
