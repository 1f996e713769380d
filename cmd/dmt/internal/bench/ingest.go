package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

const (
	ingestClients = 8
	ingestNodes   = 100_000
	singleClients = 256

	fillClients = 8
)

// warm lets the cluster learn the nodes and open its files before it counts.
func (b *bench) warm(ctx context.Context, l load) error {
	if l.duration = b.args.warmUp; l.duration == 0 {
		l.duration = max(500*time.Millisecond, b.args.duration/4)
	}
	b.say("warming up for %v", l.duration)
	_, err := b.drive(ctx, l)
	return err
}

// ingest sends batches as fast as they are acknowledged.
func (b *bench) ingest(ctx context.Context) error {
	a := b.args
	l := load{duration: a.duration, clients: cmp.Or(a.clients, ingestClients), batch: a.batch, nodes: cmp.Or(a.nodes, ingestNodes), metrics: a.metrics}
	began := time.Now()
	if err := b.warm(ctx, l); err != nil {
		return err
	}
	b.say("%d clients, batches of %d, for %v", l.clients, l.batch, l.duration)
	before, seen := b.usage(), b.watchMemory()
	got, err := b.drive(ctx, l)
	most := seen()
	if err != nil {
		return err
	}
	after := b.usage()
	b.report("sketches", got.perSecond(), "sketches/s", "%d clients, batches of %d", l.clients, l.batch)
	b.report("values", got.perSecond()*sampleValues, "values/s", "%d in each sketch", sampleValues)
	b.acks(got)
	b.report("sketch_bytes", b.mean, "B/sketch", "encoded")
	b.report("wire_bytes", float64(got.wire)/float64(got.sketches), "B/sketch", "with metric, node and time, uncompressed")
	b.reportUsage(before, after, got)
	b.reportMemory(most)
	b.reportRolling(ctx, began)
	return nil
}

// acks reports how long acknowledgements took.
func (b *bench) acks(got *loaded) {
	b.report("ack_p50", got.ms(0.5), "ms", "%s calls", cli.Grouped(got.calls))
	b.report("ack_p99", got.ms(0.99), "ms", "max %.1f ms, %d retries", got.ms(1), got.retries)
}

func (b *bench) singleLoad() load {
	clients := cmp.Or(b.args.clients, singleClients)
	return load{duration: b.args.duration, clients: clients, batch: 1, nodes: cmp.Or(b.args.nodes, 100*clients), metrics: b.args.metrics}
}

// single sends sketches one by one.
func (b *bench) single(ctx context.Context) error {
	l := b.singleLoad()
	if err := b.warm(ctx, l); err != nil {
		return err
	}
	b.say("%d clients, for %v", l.clients, l.duration)
	before, seen := b.usage(), b.watchMemory()
	got, err := b.drive(ctx, l)
	most := seen()
	if err != nil {
		return err
	}
	after := b.usage()
	b.report("sketches", got.perSecond(), "sketches/s", "%d clients, one sketch in each call", l.clients)
	b.acks(got)
	b.reportUsage(before, after, got)
	b.reportMemory(most)
	return nil
}

// paced measures acknowledgements under a load that the cluster can carry.
func (b *bench) paced(ctx context.Context) error {
	l := b.singleLoad()
	if l.rate = b.args.rate; l.rate == 0 {
		full := l
		full.duration = max(time.Second, l.duration/3)
		b.say("finding the most, for %v", full.duration)
		if err := b.warm(ctx, full); err != nil {
			return err
		}
		got, err := b.drive(ctx, full)
		if err != nil {
			return err
		}
		l.rate = got.perSecond() / 2
	}
	b.say("%.0f sketches/s from %d clients, for %v", l.rate, l.clients, l.duration)
	got, err := b.drive(ctx, l)
	if err != nil {
		return err
	}
	b.report("rate", float64(got.sketches)/l.duration.Seconds(), "sketches/s", "offered by %d clients, one sketch in each call", l.clients)
	b.report("sketches", got.perSecond(), "sketches/s", "acknowledged; below the rate if the cluster does not keep up")
	b.acks(got)
	return nil
}

// filled is the outcome of a fill.
type filled struct {
	buckets   int // that are complete
	sketches  int // including those of a last, incomplete bucket
	perSecond float64
}

// fill writes nodes x buckets sketches in the order of time, as many as fit into the time.
func (b *bench) fill(ctx context.Context, nodes int, from int64, buckets int, within time.Duration) (filled, error) {
	size := min(b.args.batch, nodes)
	per := (nodes + size - 1) / size // batches in a bucket
	b.say("writing %s sketches, in %v at most", cli.Grouped(uint64(nodes)*uint64(buckets)), within)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	began := time.Now()
	var taken atomic.Int64
	var clients sync.WaitGroup
	for i := range cmp.Or(b.args.clients, fillClients) {
		clients.Go(func() {
			p := b.producer(i)
			defer p.close()
			for time.Since(began) < within {
				k := int(taken.Add(1) - 1)
				if k >= per*buckets {
					return
				}
				if err := b.fillBatch(ctx, p, k/per, k%per*size, size, nodes, from); err != nil {
					cancel(err)
					return
				}
			}
		})
	}
	clients.Wait()
	if err := context.Cause(ctx); err != nil {
		return filled{}, err
	}
	batches := min(int(taken.Load()), per*buckets)
	done := batches / per
	if done == 0 {
		return filled{}, cli.Failuref("not one bucket of %d nodes was written in %v", nodes, within)
	}
	sketches := done*nodes + batches%per*size
	return filled{done, sketches, float64(sketches) / time.Since(began).Seconds()}, nil
}

func (b *bench) fillBatch(ctx context.Context, p *producer, bucket, first, size, nodes int, from int64) error {
	for node := first; node < min(first+size, nodes); node++ {
		p.add(b.metric, node, from+10*int64(bucket))
	}
	_, err := p.send(ctx)
	return err
}

// fillSize writes --size MiB of sketches, and returns how many those are.
func (b *bench) fillSize(ctx context.Context) (rows int, err error) {
	const nodes = 100
	buckets := max(1, int(float64(b.args.size<<20)/b.mean/nodes))
	from := b.bucket() - 10*int64(buckets) - 60
	done, err := b.fill(ctx, nodes, from, buckets, b.args.maxLoad)
	return done.sketches, err
}

// disk writes a known number of rows and looks at how much the files grew.
func (b *bench) disk(ctx context.Context) error {
	if b.data != nil {
		return b.diskOfStock()
	}
	before, err := b.settled(ctx)
	if err != nil {
		return err
	}
	rows, err := b.fillSize(ctx)
	if err != nil {
		return err
	}
	after, err := b.settled(ctx)
	if err != nil {
		return err
	}
	b.reportDisk(after-before, rows, "; files grow by 16 MiB at once")
	return nil
}

// diskOfStock looks at the files of members that got their data in the order of
// time, and rolled it up as they went.
func (b *bench) diskOfStock() error {
	state, _, err := b.local.diskBytes()
	if err != nil {
		return err
	}
	b.reportDisk(state, b.data.rows(), "")
	return nil
}

func (b *bench) reportDisk(bytes int64, rows int, more string) {
	b.report("state_bytes", float64(bytes)/float64(rows), "B/row", "%s sketches of %.0f bytes; all tiers and free pages included%s", cli.Grouped(uint64(rows)), b.mean, more)
}

// settled waits until what was counted is in the database files of all members,
// not only in their logs, and returns the size of the greatest.
func (b *bench) settled(ctx context.Context) (int64, error) {
	const quiet = 64 << 10
	b.say("waiting until it is in the files")
	err := until(ctx, patience, "written data", func(ctx context.Context) error {
		all, err := b.statuses(ctx)
		var commit uint64
		for _, st := range all {
			commit = max(commit, st.GetCommitIndex())
		}
		for _, st := range all {
			switch {
			case st.GetAppliedIndex() < commit:
				return fmt.Errorf("%s has applied %d of %d", st.GetId(), st.GetAppliedIndex(), commit)
			case st.GetHeadBytes() > quiet:
				return fmt.Errorf("%s has %s in memory", st.GetId(), cli.Size(st.GetHeadBytes()))
			}
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	// The head is empty from the start of a flush, but the file grows only at its end.
	for _, addr := range b.addrs {
		if err := until(ctx, patience, "written data", func(ctx context.Context) error { return b.checkNotFlushing(ctx, addr) }); err != nil {
			return 0, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	all, err := b.statuses(ctx)
	var most int64
	for _, st := range all {
		most = max(most, st.GetDataBytes())
	}
	return most, err
}

func (b *bench) statuses(ctx context.Context) (all []*dmtv1.StatusResponse, err error) {
	for _, addr := range b.addrs {
		st, err := b.tracker(addr).Status(ctx, connect.NewRequest(&dmtv1.StatusRequest{}))
		if err != nil {
			return nil, err
		}
		all = append(all, st.Msg)
	}
	return all, nil
}

// checkNotFlushing only warns about a member whose metrics a proxy or the token hides.
func (b *bench) checkNotFlushing(ctx context.Context, addr string) error {
	metrics, err := b.scrape(ctx, b.url(addr))
	switch {
	case errors.As(err, new(*statusError)):
		b.say("cannot tell whether %s is still flushing: %v", addr, err)
		return nil
	case metrics["dmt_store_flushing"] > 0:
		return fmt.Errorf("%s is flushing", addr)
	}
	return err
}
