package raftfsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// rejectedValuesFile is a separate state file for salvaged values that the cluster rejects. Like a
// backup, it can be queried or restored. Its data never expires.
type rejectedValuesFile struct {
	path         string
	db           *storage.DB // open file; nil until the first rejected value
	appliedIndex uint64
}

// rejectFlushInterval is the flush interval of a rejectedValuesFile. A crash loses the values since the
// last flush, but they remain in the salvaged directory.
const rejectFlushInterval = time.Second

// add stores the given deltas of a batch. Adding the same batch again has no effect.
func (f *rejectedValuesFile) add(s *Salvage, b loggedBatch, deltas []storage.Delta) error {
	if f.db == nil {
		if err := f.open(s, deltas[0].Sketch); err != nil {
			return fmt.Errorf("raftfsm: save rejected values: %w", err)
		}
	}
	f.appliedIndex++
	kept := storage.Batch{
		// Give each batch its own producer, so that the file's deduplication table accepts the
		// batches in any order.
		Producer: window.SecondName(b.Producer, b.Seq), Seq: 1,
		SeenMs: time.Now().UnixMilli(), Hash: b.Hash, Deltas: deltas,
	}
	_, err := f.db.Apply(&storage.Entry{Index: f.appliedIndex, Term: 1, ClockMs: b.clockMs, Kind: storage.KindBatches, Batches: []storage.Batch{kept}})
	return err
}

func (f *rejectedValuesFile) open(s *Salvage, sample []byte) error {
	cluster := s.cluster
	if cluster.ID == "" { // the cluster settings were unreadable, so take the precision from a sketch
		header, err := sketch.ReadHeader(sample)
		if err != nil {
			return err
		}
		cluster = storage.Cluster{ID: s.ClusterID, Precision: header.Precision, Tiers: window.ForeverTiers()}
	}
	cluster.Tiers = slices.Clone(cluster.Tiers)
	for i := range cluster.Tiers {
		cluster.Tiers[i].KeepNode, cluster.Tiers[i].KeepFleet = 0, 0
	}
	// OnFatal does nothing, because Apply and Close return the same error.
	db, err := storage.Open(f.path, storage.Options{FlushEvery: rejectFlushInterval, OnFatal: func(error) {}})
	if err != nil {
		return err
	}
	if f.appliedIndex, _ = db.Applied(); f.appliedIndex == 0 {
		f.appliedIndex = 1
		if _, err := db.Apply(&storage.Entry{Index: 1, Term: 1, Kind: storage.KindInit, Cluster: &cluster}); err != nil {
			return errors.Join(err, db.Close())
		}
	}
	if c, _ := db.Cluster(); c.ID != s.ClusterID {
		return errors.Join(fmt.Errorf("%s belongs to cluster %q: name another file", f.path, c.ID), db.Close())
	}
	f.db = db
	return nil
}

func (f *rejectedValuesFile) close() error {
	if f.db == nil {
		return nil
	}
	if err := f.db.Close(); err != nil {
		return fmt.Errorf("raftfsm: save rejected values: %w", err)
	}
	return nil
}
