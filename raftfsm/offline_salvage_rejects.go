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

// rejectedValuesFile is a separate state file for salvaged values that the cluster rejects. Like a backup,
// it can be queried or restored. Its data never expires.
type rejectedValuesFile struct {
	path         string
	db           *storage.DB // open file; nil until the first rejected value
	appliedIndex uint64
}

// rejectFlushInterval is the flush interval of a rejectedValuesFile. A crash loses the values since the
// last flush, but they remain in the salvaged directory.
const rejectFlushInterval = time.Second

// add stores the given deltas of a batch. Adding the same batch again has no effect.
func (k *rejectedValuesFile) add(s *Salvage, b loggedBatch, deltas []storage.Delta) error {
	if k.db == nil {
		if err := k.open(s, deltas[0].Sketch); err != nil {
			return fmt.Errorf("raftfsm: save rejected values: %w", err)
		}
	}
	k.appliedIndex++
	kept := storage.Batch{
		// a separate producer for each batch, so that no sequence number is rejected
		Producer: window.SecondName(b.Producer, b.Seq), Seq: 1,
		SeenMs: time.Now().UnixMilli(), Hash: b.Hash, Deltas: deltas,
	}
	_, err := k.db.Apply(&storage.Entry{Index: k.appliedIndex, Term: 1, ClockMs: b.clockMs, Kind: storage.KindBatches, Batches: []storage.Batch{kept}})
	return err
}

func (k *rejectedValuesFile) open(s *Salvage, sample []byte) error {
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
	db, err := storage.Open(k.path, storage.Options{FlushEvery: rejectFlushInterval, OnFatal: func(error) {}})
	if err != nil {
		return err
	}
	if k.appliedIndex, _ = db.Applied(); k.appliedIndex == 0 {
		k.appliedIndex = 1
		if _, err := db.Apply(&storage.Entry{Index: 1, Term: 1, Kind: storage.KindInit, Cluster: &cluster}); err != nil {
			return errors.Join(err, db.Close())
		}
	}
	if c, _ := db.Cluster(); c.ID != s.ClusterID {
		return errors.Join(fmt.Errorf("%s belongs to cluster %q: name another file", k.path, c.ID), db.Close())
	}
	k.db = db
	return nil
}

func (k *rejectedValuesFile) close() error {
	if k.db == nil {
		return nil
	}
	if err := k.db.Close(); err != nil {
		return fmt.Errorf("raftfsm: save rejected values: %w", err)
	}
	return nil
}
