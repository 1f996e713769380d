package bench

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// reportRollupLag reports how far the rollups lag behind a load that started at began. Members
// defer rollups while ingest outpaces them, so a large lag means that the measured throughput omits
// work that is still to be done.
func (b *scenarioRun) reportRollupLag(ctx context.Context, began time.Time) {
	clock := time.Now().Add(b.clockOffset)
	due := window.Minute.Floor(clock.Add(-window.SealGrace).Unix())
	maximum := int64(0)
	ctx, cancel := context.WithTimeout(ctx, b.opts.Timeout)
	defer cancel()
	for _, t := range b.writeTargets {
		if t.rawHTTPAddr == "" {
			// The address may lead to a proxy, which would return the metrics of an arbitrary
			// member.
			return
		}
		metrics, err := b.scrapeMetrics(ctx, b.memberURL(t.rawHTTPAddr))
		if err != nil {
			b.printProgress("cannot read the rollup progress of %s: %v", t.rawHTTPAddr, err)
			return
		}
		upTo := int64(metrics[`dmt_store_sealed_timestamp_seconds{tier="1m"}`])
		maximum = max(maximum, due-max(upTo, began.Unix()))
	}
	b.reportResult("rolling_up_behind", float64(maximum), "s", "largest lag of any member; rollups are deferred for at most 600 s")
}
