package api

import "time"

// A client sends each bucket at a random time within the send spread, which begins when the bucket
// ends. A busy cluster widens the spread with IngestResponse.send_spread_ms.
const (
	// SendInterval is the flush interval to which a send spread refers.
	SendInterval = 10 * time.Second

	// DefaultSendSpread applies unless the cluster asks for more. A larger value lowers the peak
	// load, and a smaller one makes values visible sooner.
	DefaultSendSpread = time.Second

	// MaxSendSpread leaves time for a retry before PromQL regards the bucket as complete, which is
	// 10 s after its end.
	MaxSendSpread = 8 * time.Second
)
