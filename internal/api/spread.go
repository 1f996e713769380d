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

	// sendSlot is the step of the delays within a wide spread. Requests that arrive together cost a
	// member less CPU time than those that each wake it up. A larger step raises the peak load.
	sendSlot = 100 * time.Millisecond
)

// SendDelay returns a delay within spread, given a random number in [0, 1).
func SendDelay(spread time.Duration, random float64) time.Duration {
	delay := time.Duration(random * float64(spread))
	if spread > DefaultSendSpread {
		return delay.Truncate(sendSlot)
	}
	return delay
}
