package salvage

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/pending"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// The pending list holds acknowledged scrapes of classic histograms that are in no row yet. A salvage
// cannot resubmit its records, because they continue those of one leader. The cluster normally gets
// their values with the next scrape, unless the process has ended or restarted.

type scrapeID struct {
	stream stream.Key
	at     int64
}

// findUnprovenScrapes adds the new values of the directory's waiting scrapes to unproven, unless the
// cluster has that scrape too, or has counted a later point of the same process.
func findUnprovenScrapes(ctx context.Context, own, cluster *storage.DB, unproven valueCountsBySeries) error {
	waiting, err := readWaitingScrapes(own)
	if err != nil {
		return err
	}
	waitingInCluster, err := readWaitingScrapes(cluster)
	if err != nil {
		return err
	}

	isInCluster := make(map[scrapeID]bool)
	for _, h := range waitingInCluster {
		for _, sc := range h.Scrapes {
			if _, hasTotal := sc.Total(); hasTotal {
				isInCluster[scrapeID{h.Stream.Key, sc.At}] = true
			}
		}
	}

	for _, h := range waiting {
		before, err := readCheckpoint(ctx, own, h.Stream.Key)
		if err != nil {
			return err
		}
		current, err := readCheckpoint(ctx, cluster, h.Stream.Key)
		if err != nil {
			return err
		}

		for _, sc := range h.Scrapes {
			total, hasTotal := sc.Total()
			if !hasTotal || sc.At <= before.LastPointAt {
				continue
			}

			values := total
			if total >= before.Total { // otherwise the process has restarted
				values -= before.Total
			}
			before.Total = total

			isCounted := current.IngestedSince <= sc.At && sc.At <= current.LastPointAt
			if values > 0 && !isCounted && !isInCluster[scrapeID{h.Stream.Key, sc.At}] {
				second := (sc.At - 1) / int64(time.Second)
				unproven.addSpan(seriesKey{string(h.Metric), h.Node}, window.Span{From: second, To: second + 1}, values)
			}
		}
	}
	return nil
}

func readWaitingScrapes(db *storage.DB) ([]*pending.Histogram, error) {
	var list pending.List
	for _, r := range db.PendingRecords() {
		if err := list.Apply(r.Data); err != nil {
			return nil, err
		}
	}
	return list.Histograms(), nil
}

// readCheckpoint returns the zero Layout for a stream without a checkpoint.
func readCheckpoint(ctx context.Context, db *storage.DB, key stream.Key) (stream.Layout, error) {
	checkpoints, err := db.Marks(ctx, []stream.Key{key})
	if err != nil {
		return stream.Layout{}, err
	}
	return stream.LayoutOf(checkpoints[0]), nil
}
