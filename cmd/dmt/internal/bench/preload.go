package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/member"
	"github.com/distributed-median-tracker/dmt/internal/loopback"
	"github.com/distributed-median-tracker/dmt/internal/server"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// stock is data that members of a local cluster have before they start: so many
// nodes, each with one sketch in so many buckets up to a few minutes ago.
type stock struct {
	nodes, buckets int
}

// stockOf returns a stock of --size MiB of sketches.
func stockOf(a *options) stock {
	const nodes = 1000
	return stock{nodes, max(1, int(float64(a.size<<20)/approximateSketch/nodes))}
}

const (
	// approximateSketch is about the size of a sketch at the default precision.
	approximateSketch = 260

	// preloadBatch is how many sketches go into one entry, as clients send them.
	preloadBatch = 500

	// agoSeconds is how far back the data ends: all of it is rolled up.
	agoSeconds = 300
)

// preloadedCluster makes a cluster whose first member has the data, and the
// others too, from it. Through the front door that would take the better part of
// an hour for what a restart is measured with; so a member is founded at the time
// when the data begin, stopped, and its state brought on by the entries that it
// would have got from its log, in their order and with their clocks. The first member
// is restored from that.
func (b *bench) preloadedCluster(ctx context.Context, f stock) (err error) {
	dir, err := os.MkdirTemp(b.args.dir, "dmt-bench-")
	if err != nil {
		return err
	}
	b.local = &cluster{args: b.args, dir: dir, profile: b.args.cpuProfile}
	addrs, err := loopback.FreeAddrs(clusterSize)
	if err != nil {
		return err
	}
	first := b.local.place(addrs[0])
	d, err := b.preload(ctx, first, f)
	if err != nil {
		return err
	}
	b.data = d
	if err := first.start(); err != nil {
		return err
	}
	if err := b.local.waitVoters(ctx, 1, b.args.maxLoad); err != nil {
		return err
	}
	for _, addr := range addrs[1:] {
		m := b.local.place(addr)
		m.flags = append(m.flags, "--join", addrs[0])
		if err := m.start(); err != nil {
			return err
		}
	}
	b.say("the others take it over")
	return b.local.waitVoters(ctx, clusterSize, b.args.maxLoad)
}

// preload founds a member and fills its state.
func (b *bench) preload(ctx context.Context, m *process, f stock) (*dataset, error) {
	b.makeSamples(b.args.precision)
	base := window.TenSeconds
	from := base.Floor(time.Now().Unix()) - agoSeconds - int64(base)*int64(f.buckets+queryShifts)
	source := process{name: m.name, addr: m.addr, dir: m.dir + "-source"}
	if err := b.found(ctx, &source, time.Unix(from, 0)); err != nil {
		return nil, err
	}
	state := source.stateFile()
	db, err := storage.Open(state, storage.Options{FlushEvery: -1})
	if err != nil {
		return nil, err
	}
	b.metric = fmt.Sprintf(`bench{run="%08x",scenario=%q}`, time.Now().UnixNano()&0xffffffff, b.scenario)
	b.say("making %s sketches of %s nodes", cli.Grouped(uint64(f.nodes)*uint64(f.buckets+queryShifts)), cli.Grouped(uint64(f.nodes)))
	d := &dataset{metric: b.metric, nodes: f.nodes, from: from, buckets: f.buckets, wanted: f.buckets}
	if err := errors.Join(b.applyFleet(ctx, db, d), db.Close()); err != nil {
		return nil, err
	}
	if _, err := raftfsm.Restore(ctx, state, m.dir, raftfsm.RestoreOptions{ID: m.name}); err != nil {
		return nil, err
	}
	return d, os.RemoveAll(source.dir)
}

// found starts a cluster of one, at a time in the past, and stops it.
func (b *bench) found(ctx context.Context, m *process, at time.Time) error {
	tiers, err := member.ReadRetention(b.args.retention)
	if err != nil {
		return err
	}
	began := time.Now()
	srv, err := server.Start(ctx, server.Options{
		Listen: m.addr,
		Raft: raftfsm.Options{
			Dir: m.dir, ID: m.name, Precision: b.args.precision, Tiers: tiers, Version: cli.Version(),
			Now: func() time.Time { return at.Add(time.Since(began)) },
		},
	})
	if err != nil {
		return err
	}
	return errors.Join(srv.WaitReady(ctx), srv.Shutdown(ctx))
}

// applyFleet brings the state on by the entries of the data set, one sketch of
// each node for each bucket, and by the time that has gone by since.
func (b *bench) applyFleet(ctx context.Context, db *storage.DB, d *dataset) error {
	index, term := db.Applied()
	apply := func(clock int64, batches ...storage.Batch) error {
		index++
		e := &storage.Entry{Index: index, Term: term, Kind: storage.KindBatches, ClockMs: clock * 1000, Batches: batches}
		if len(batches) == 0 {
			e.Kind = storage.KindTick
		}
		outcomes, err := db.Apply(e)
		if err == nil && len(outcomes) > 0 && outcomes[0].Status != storage.Applied {
			err = cli.Failuref("a batch of the data set is %v", outcomes[0].Status)
		}
		if current, limit := db.HeadBytes(); err == nil && current > limit {
			err = db.Flush(ctx)
		}
		return errors.Join(err, ctx.Err())
	}
	p := b.producerID()
	for k := range d.buckets + queryShifts {
		start := d.from + 10*int64(k)
		for at := 0; at < d.nodes; at += preloadBatch {
			p.seq++
			batch := storage.Batch{Producer: storage.ProducerID(p.id), Seq: p.seq, SeenMs: start * 1000, Hash: p.seq}
			for node := at; node < min(at+preloadBatch, d.nodes); node++ {
				name := appendNodeName(nil, node)
				batch.Deltas = append(batch.Deltas, storage.Delta{
					Metric: d.metric, Node: string(name), Start: start, Sketch: b.sample(node, start), Count: sampleValues,
				})
			}
			if err := apply(start+10, batch); err != nil {
				return err
			}
		}
	}
	for clock := d.from; clock < time.Now().Unix(); clock += 600 {
		if err := apply(clock); err != nil {
			return err
		}
	}
	return db.Flush(ctx)
}
