package bench

import (
	"context"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// reportRolling tells how far rolling up is behind a load that began at some time:
// members put it off while more comes in than they can roll up, and it will take its
// part of the machine later.
func (b *bench) reportRolling(ctx context.Context, began time.Time) {
	clock := time.Now().Add(b.ahead)
	due := window.Minute.Floor(clock.Add(-window.SealGrace).Unix())
	most := int64(0)
	ctx, cancel := context.WithTimeout(ctx, b.args.Timeout)
	defer cancel()
	for _, t := range b.targets {
		if t.direct == "" {
			return // behind a URL, where a proxy may choose the member
		}
		metrics, err := b.scrape(ctx, b.url(t.direct))
		if err != nil {
			b.say("%s does not tell how far it has rolled up: %v", t.direct, err)
			return
		}
		upTo := int64(metrics[`dmt_store_sealed_timestamp_seconds{tier="1m"}`])
		most = max(most, due-max(upTo, began.Unix()))
	}
	b.report("rolling_up_behind", float64(most), "s", "the member that is behind the most; they put it off for 600 s at most")
}
