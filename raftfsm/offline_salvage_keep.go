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

// keptFile is a state of its own for what a cluster refuses to take back. It can be
// asked like a backup, and be made a cluster. Nothing in it expires.
type keptFile struct {
	path  string
	db    *storage.DB // nil until there is something to keep
	index uint64
}

// keptFlush is the time between two flushes: what is kept since the last one is lost by
// a kill. The directory that it came from still has it.
const keptFlush = time.Second

// add keeps some deltas of a batch, once.
func (k *keptFile) add(s *Salvage, b loggedBatch, deltas []storage.Delta) error {
	if k.db == nil {
		if err := k.open(s, deltas[0].Sketch); err != nil {
			return fmt.Errorf("raftfsm: keep what is refused: %w", err)
		}
	}
	k.index++
	kept := storage.Batch{
		Producer: window.SecondName(b.Producer, b.Seq), Seq: 1, // a window of numbers makes no sense here
		SeenMs: time.Now().UnixMilli(), Hash: b.Hash, Deltas: deltas,
	}
	_, err := k.db.Apply(&storage.Entry{Index: k.index, Term: 1, ClockMs: b.clockMs, Kind: storage.KindBatches, Batches: []storage.Batch{kept}})
	return err
}

func (k *keptFile) open(s *Salvage, sample []byte) error {
	cluster := s.cluster
	if cluster.ID == "" { // it cannot be read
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
	db, err := storage.Open(k.path, storage.Options{FlushEvery: keptFlush, OnFatal: func(error) {}}) // Apply and Close say it, too
	if err != nil {
		return err
	}
	if k.index, _ = db.Applied(); k.index == 0 {
		k.index = 1
		if _, err := db.Apply(&storage.Entry{Index: 1, Term: 1, Kind: storage.KindInit, Cluster: &cluster}); err != nil {
			return errors.Join(err, db.Close())
		}
	}
	if c, _ := db.Cluster(); c.ID != s.ClusterID {
		return errors.Join(fmt.Errorf("%s is of cluster %q: name another file", k.path, c.ID), db.Close())
	}
	k.db = db
	return nil
}

func (k *keptFile) close() error {
	if k.db == nil {
		return nil
	}
	if err := k.db.Close(); err != nil {
		return fmt.Errorf("raftfsm: keep what is refused: %w", err)
	}
	return nil
}
