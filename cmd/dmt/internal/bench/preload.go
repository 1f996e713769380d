package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/internal/testing/loopback"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// preloadSpec describes the data that a local cluster starts with. Each node has one sketch in each
// bucket, and the last bucket ended a few minutes ago.
type preloadSpec struct {
	nodeCount, bucketCount int
}

// preloadSpecForSize returns a specification for --size MiB of sketches.
func preloadSpecForSize(opts *options) preloadSpec {
	const nodes = 1000
	return preloadSpec{nodes, max(1, int(float64(opts.dataSizeMiB<<20)/approximateSketchBytes/nodes))}
}

const (
	// approximateSketchBytes is the typical size of an encoded sketch at the default precision.
	approximateSketchBytes = 260

	// preloadBatchSize is the number of sketches per log entry, as in a typical client batch.
	preloadBatchSize = 500

	// preloadAgeSeconds is how long ago the preloaded data ends. That is long enough for all of it
	// to be rolled up.
	preloadAgeSeconds = 300
)

// startPreloadedCluster starts a cluster that already holds data. Ingesting enough data for the
// restart scenario through the API would take most of an hour, so it works offline:
//
//  1. Bootstrap a temporary member with its clock set to the start of the data, and stop it.
//  2. Apply the batches directly to its state file, with the order and clocks of a real log.
//  3. Restore the first member from that state file, and start it.
//  4. Start the other members, which join and receive a snapshot.
func (b *scenarioRun) startPreloadedCluster(ctx context.Context, spec preloadSpec) (err error) {
	dir, err := os.MkdirTemp(b.opts.parentDir, "dmt-bench-")
	if err != nil {
		return err
	}
	b.localCluster = &localCluster{opts: b.opts, dir: dir, cpuProfileDir: b.opts.cpuProfileDir}
	addrs, err := loopback.FreeAddrs(clusterSize)
	if err != nil {
		return err
	}
	first := b.localCluster.addMember(addrs[0])
	d, err := b.preload(ctx, first, spec)
	if err != nil {
		return err
	}
	b.preloadedData = d
	if err := first.start(); err != nil {
		return err
	}
	if err := b.localCluster.waitForVoters(ctx, 1, b.opts.maxLoadTime); err != nil {
		return err
	}
	for _, addr := range addrs[1:] {
		m := b.localCluster.addMember(addr)
		m.flags = append(m.flags, "--join", addrs[0])
		if err := m.start(); err != nil {
			return err
		}
	}
	b.printProgress("copying the data to the other members")
	return b.localCluster.waitForVoters(ctx, clusterSize, b.opts.maxLoadTime)
}

// preload creates the data directory of member m, and fills it with generated sketches.
func (b *scenarioRun) preload(ctx context.Context, m *memberProcess, spec preloadSpec) (*dataset, error) {
	b.generateSampleSketches(b.opts.precision)
	base := window.TenSeconds
	from := base.Floor(time.Now().Unix()) - preloadAgeSeconds - int64(base)*int64(spec.bucketCount+queryWindowShifts)
	source := memberProcess{name: m.name, addr: m.addr, dir: m.dir + "-source"}
	if err := b.bootstrapWithPastClock(ctx, &source, time.Unix(from, 0)); err != nil {
		return nil, err
	}
	state := source.stateFile()
	db, err := storage.Open(state, storage.Options{FlushEvery: -1})
	if err != nil {
		return nil, err
	}
	b.metric = fmt.Sprintf(`bench{run="%08x",scenario=%q}`, time.Now().UnixNano()&0xffffffff, b.scenarioName)
	b.printProgress("generating %s sketches for %s nodes", cli.WithThousands(uint64(spec.nodeCount)*uint64(spec.bucketCount+queryWindowShifts)), cli.WithThousands(uint64(spec.nodeCount)))
	d := &dataset{metric: b.metric, nodeCount: spec.nodeCount, firstBucketStart: from, bucketCount: spec.bucketCount, requestedBucketCount: spec.bucketCount}
	if err := errors.Join(b.applyDataset(ctx, db, d), db.Close()); err != nil {
		return nil, err
	}
	if _, err := raftfsm.Restore(ctx, state, m.dir, raftfsm.RestoreOptions{ID: m.name}); err != nil {
		return nil, err
	}
	return d, os.RemoveAll(source.dir)
}

// bootstrapWithPastClock bootstraps a single-member cluster whose clock starts at the given time,
// and stops it again.
func (b *scenarioRun) bootstrapWithPastClock(ctx context.Context, m *memberProcess, at time.Time) error {
	tiers, err := member.ReadRetention(b.opts.retention)
	if err != nil {
		return err
	}
	began := time.Now()
	srv, err := server.Start(ctx, server.Options{
		Listen: m.addr,
		Raft: raftfsm.Options{
			Dir: m.dir, ID: m.name, Precision: b.opts.precision, Tiers: tiers, Version: cli.Version(),
			Now: func() time.Time { return at.Add(time.Since(began)) },
		},
	})
	if err != nil {
		return err
	}
	return errors.Join(srv.WaitReady(ctx), srv.Shutdown(ctx))
}

// applyDataset applies one sketch per node and bucket directly to the state file. It then applies
// ticks that advance the log clock to the present.
func (b *scenarioRun) applyDataset(ctx context.Context, db *storage.DB, d *dataset) error {
	index, term := db.Applied()
	apply := func(clock int64, batches ...storage.Batch) error {
		index++
		e := &storage.Entry{Index: index, Term: term, Kind: storage.KindBatches, ClockMs: clock * 1000, Batches: batches}
		if len(batches) == 0 {
			e.Kind = storage.KindTick
		}
		outcomes, err := db.Apply(e)
		if err == nil && len(outcomes) > 0 && outcomes[0].Status != storage.Applied {
			err = cli.Failuref("a preloaded batch was not applied: its status is %v", outcomes[0].Status)
		}
		if current, limit := db.HeadBytes(); err == nil && current > limit {
			err = db.Flush(ctx)
		}
		return errors.Join(err, ctx.Err())
	}
	p := b.newUnconnectedProducer()
	for k := range d.bucketCount + queryWindowShifts {
		start := d.firstBucketStart + 10*int64(k)
		for at := 0; at < d.nodeCount; at += preloadBatchSize {
			p.seq++
			batch := storage.Batch{Producer: storage.ProducerID(p.id), Seq: p.seq, SeenMs: start * 1000, Hash: p.seq}
			for node := at; node < min(at+preloadBatchSize, d.nodeCount); node++ {
				name := appendNodeName(nil, node)
				batch.Deltas = append(batch.Deltas, storage.Delta{
					Metric: d.metric, Node: string(name), Start: start, Sketch: b.sampleSketch(node, start), Count: valuesPerSketch,
				})
			}
			if err := apply(start+10, batch); err != nil {
				return err
			}
		}
	}
	for clock := d.firstBucketStart; clock < time.Now().Unix(); clock += 600 {
		if err := apply(clock); err != nil {
			return err
		}
	}
	return db.Flush(ctx)
}
