package client

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net/http"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	defaultFlushEvery      = 10 * time.Second
	defaultTimeout         = 5 * time.Second
	defaultMaxInFlight     = 4
	maxInFlight            = 8
	defaultMaxPendingBytes = 64 << 20
	defaultSpoolAge        = 7 * 24 * time.Hour
	defaultMaxMetrics      = 10_000

	// minFlushEvery is the shortest flush interval, which keeps the ticker goroutine from spinning.
	// A smaller interval is rejected, since it is usually a number that lacks its unit.
	minFlushEvery = time.Millisecond

	// defaultCloseTimeout is how long a Close whose context has no deadline may go without progress. A larger
	// value gives a failing cluster more time, a smaller one lets the process exit sooner.
	defaultCloseTimeout = 30 * time.Second

	// backpressureTimeout is how long backpressure blocks a caller while no batch makes progress. The
	// caller then continues, so the client may have to merge old values into wider buckets. The
	// timeout is longer than an election.
	backpressureTimeout = 10 * time.Second
)

// HTTPClient sends HTTP requests. It is implemented by *http.Client.
type HTTPClient interface {
	Do(*http.Request) (*http.Response, error)
}

// Options configure a Client. The zero value is suitable for production.
type Options struct {
	// FlushEvery is how often recorded values are sent, unless RecorderOptions override it. The
	// default is 10 s, the width of a bucket, so that each bucket is sent once. A shorter interval
	// makes values visible sooner and sends a bucket in several parts; a longer one sends several
	// buckets at once. The minimum is 1 ms.
	//
	// Each send is delayed at random by up to a tenth of the interval. A cluster with more than about
	// 1,000 clients extends that to at most 8 s, or 80 % of a shorter interval. Flush and Close send at once.
	FlushEvery time.Duration

	// MaxInFlight is the number of batches that may be sent concurrently. The default is 4 and the
	// maximum is 8. On a narrow link the client sends fewer.
	MaxInFlight int

	// Timeout is how long an attempt at a request may go without progress before the client tries another member.
	// An attempt progresses while the member receives it, works on it or responds. The default is 5 s.
	Timeout time.Duration

	// MaxPendingBytes bounds the memory of unacknowledged sketches. The default is 64 MiB.
	//
	// Past the limit, the oldest unsent buckets are merged into buckets of a minute, then ten
	// minutes, an hour and a day. This loses no values, but moves them to the start of the wider
	// bucket, and is reported to OnCoarsen. If that is not enough, the oldest sketches are dropped
	// and reported to OnDrop. Both steps appear in Stats and in the log.
	//
	// The sketches in a spool that cannot be written, and batches that wait for a gateway's former
	// cluster, do not count towards the limit.
	MaxPendingBytes int64

	// MaxMetrics bounds the number of distinct metrics (name and labels) that the client's
	// recorders have in use. A metric is in use for up to a minute after its last value. The default
	// is 10,000. A negative value means no limit.
	//
	// At the limit, a new metric keeps its name, but its labels are replaced by overflow="true".
	// The client logs a warning. The usual cause is a label that holds a path or an ID. The limit
	// never affects a Handle that the program has kept.
	MaxMetrics int

	// Spool is a directory that keeps unacknowledged sketches across restarts; see
	// RecorderOptions.Spool. If it is set here, New fails when the spool cannot be opened, and a
	// MedianTracker can use the spool without any Recorder.
	//
	// So New fails on a read-only disk. On a full disk, it fails only if it cannot create the
	// directory or an empty file.
	Spool string

	// SpoolBytes bounds the size of the sketches in the spool; the file may be up to twice as
	// large. Spooled sketches are also held in memory, so the smaller of SpoolBytes and
	// MaxPendingBytes applies. The default is MaxPendingBytes.
	SpoolBytes int64

	// SpoolAge is how long a sketch may wait in the spool before it is dropped and reported. A
	// negative value disables expiry.
	//
	// By default, only batches that wait for a gateway's former cluster expire, after 7 days. The
	// cluster itself rejects a batch that it can no longer deduplicate.
	SpoolAge time.Duration

	// Logger receives messages for operators, such as lost values and the reason. The default is
	// slog.Default() at the time of New. Use slog.New(slog.DiscardHandler) to disable logging.
	Logger *slog.Logger

	// TLS enables TLS on the client's connections, and makes https the default scheme of addresses.
	// It should hold the cluster's CA in RootCAs and, unless Token is set, a client certificate
	// signed by that CA.
	TLS *tls.Config

	// Token is the secret that authenticates the client; see Client.CreateToken. It may be empty if
	// the cluster has no tokens.
	Token string

	// TokenFile is the path of a file that holds the secret, as an alternative to Token. Changes
	// take effect within a second, without a restart. While the file is unreadable, the previous
	// secret stays in use. New fails if the file is unreadable or world-writable, and logs a
	// warning if it is world-readable.
	TokenFile string

	// HTTPClient sends the requests. The default client keeps connections alive and does not follow
	// redirects. Anything but an *http.Client with an *http.Transport and without a cookie jar may add
	// credentials. As with a token, the client then uses learned addresses only over verified TLS.
	HTTPClient HTTPClient

	// NoDiscovery restricts the client to the addresses passed to New. It then learns no other members.
	NoDiscovery bool

	// OnDrop, if not nil, is called for every loss of values. Calls are made one at a time from a
	// background goroutine. It should return quickly and must not call Close.
	OnDrop func(Dropped)

	// OnCoarsen, if not nil, is called when values are merged into wider buckets to stay within
	// MaxPendingBytes. Calls are made one at a time from a background goroutine. It should return
	// quickly and must not call Close.
	OnCoarsen func(Coarsened)

	// OnDenied, if not nil, is called when the cluster keeps rejecting recorded values because the
	// token is missing, invalid or too limited. The client keeps the values, and calls OnDenied
	// again for each retry that is rejected. Calls may be concurrent, and must neither block nor
	// call Close.
	OnDenied func(error)

	// OnPartial, if not nil, lets a gateway leave out its unavailable clusters. It is called with their
	// names for each partial result, on the goroutine that made the request and before that call ends.
	// This applies to queries, including those of a MedianTracker, and to lists. Watch and Sketches are
	// never partial. By default, an unavailable cluster causes ErrUnavailable.
	OnPartial func(missingClusters []string)

	// OnWatchOutage, if not nil, is called once when a gateway stops the updates of a Watch because a cluster
	// is unavailable. The error names the cluster. It is called with nil when the watch has resumed. Each watch
	// calls it from its own goroutine, so it should return quickly.
	OnWatchOutage func(error)

	// CloseTimeout is how long Close may go without progress if its context has no deadline. It also applies to
	// recorders and trackers. The default is 30 s.
	CloseTimeout time.Duration
}

// Client is a client of one cluster. It sends recorded values in the background, exactly once, and
// runs queries and admin commands. It is safe for concurrent use, and must be closed.
type Client struct {
	// A goroutine that holds several locks acquires them in this order:
	//
	//  1. either sender.drainMu, or sender.spoolOpenMu and then spoolWriter.commitMu
	//  2. trackerShard.mu, then Handle.mu
	//  3. sender.mu
	//  4. clusterConn.mu
	//
	// No further lock is acquired while one of the following is held:
	//
	//   - flushedLocalValues.mu, which is acquired after Handle.mu
	//   - Recorder.mu, which is acquired after sender.drainMu or Handle.mu
	//   - burstDetector.mu or metricTable.mu, which are acquired after sender.drainMu
	//
	// The remaining mutexes, such as Vec.mu and memberList.mu, are never nested.

	options Options
	log     *slog.Logger
	conn    *clusterConn
	sender  *sender

	includesHints bool // see clienthook.Client.IncludeHints
}

// New returns a client of the cluster whose members are at addrs. Each address is host:port or an
// http or https URL. The URL of a reverse proxy may have a path. Addresses without a path may also be
// joined by commas, as "dmt local" prints them.
//
// One address is enough, since any member forwards requests to the leader. The client learns the
// other members from each response, and uses them while none of addrs responds, if they have the same
// cluster ID and epoch. With a token, that requires verified TLS. The client learns nothing from a
// gateway, through an HTTP proxy, or with Options.NoDiscovery.
//
// With all addresses, the client also works if a member is down before its first request, or responds
// but is cut off from the others. Clients that are given the same addresses spread evenly over them.
//
// New does not use the network. It fails only if an address or option is invalid, or the spool or
// token file cannot be read.
func New(addrs []string, o Options) (*Client, error) {
	if err := o.validateAndSetDefaults(); err != nil {
		return nil, err
	}
	conn, err := newClusterConn(addrs, &o)
	if err != nil {
		return nil, err
	}
	c := &Client{
		options: o,
		log:     o.Logger,
		conn:    conn,
		sender:  newSender(conn, o),
	}
	if o.Spool != "" {
		if err := c.sender.openSpool(o.Spool, false); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (o *Options) validateAndSetDefaults() error {
	bad := func(field, message string) error {
		return &window.InputError{Field: field, Reason: "range", Message: message}
	}
	switch {
	case !validFlushEvery(o.FlushEvery):
		return bad("FlushEvery", invalidFlushEveryMessage(o.FlushEvery))
	case o.MaxInFlight < 0 || o.MaxInFlight > maxInFlight:
		return bad("MaxInFlight", "must be between 0 and 8")
	case o.Timeout < 0:
		return bad("Timeout", "is negative")
	case o.CloseTimeout < 0:
		return bad("CloseTimeout", "is negative")
	case o.MaxPendingBytes < 0:
		return bad("MaxPendingBytes", "is negative")
	case o.SpoolBytes < 0:
		return bad("SpoolBytes", "is negative")
	}
	o.FlushEvery = cmp.Or(o.FlushEvery, defaultFlushEvery)
	o.MaxInFlight = cmp.Or(o.MaxInFlight, defaultMaxInFlight)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	o.CloseTimeout = cmp.Or(o.CloseTimeout, defaultCloseTimeout)
	o.MaxPendingBytes = cmp.Or(o.MaxPendingBytes, defaultMaxPendingBytes)
	o.MaxMetrics = cmp.Or(o.MaxMetrics, defaultMaxMetrics)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return nil
}

func validFlushEvery(d time.Duration) bool { return d == 0 || d >= minFlushEvery }

func invalidFlushEveryMessage(d time.Duration) string {
	return fmt.Sprintf("%v is less than %v; a time.Duration counts nanoseconds", d, minFlushEvery)
}

// newRandomID returns 128 random bits.
func newRandomID() (id [16]byte) {
	// crypto/rand.Read never returns an error: it crashes the process instead.
	_, _ = crand.Read(id[:])
	return id
}

// Flush sends the values of all recorders and trackers, and returns nil once the cluster has
// ingested every value added before the call. If ctx ends first, an *UnsentError describes the
// pending values. Values lost since the last Flush are reported as one or more joined
// *RefusedError.
func (c *Client) Flush(ctx context.Context) error {
	return c.sender.flushAll(ctx)
}

// Sync makes all values added before the call durable. When it returns nil, each of them is either
// ingested by the cluster or on disk in the spool. Without Sync, values become durable shortly
// after their bucket ends. It returns ErrNoSpool if the client has no spool.
//
// Values that are dropped at Options.MaxPendingBytes do not make Sync fail; Flush and OnDrop report
// them.
func (c *Client) Sync(ctx context.Context) error {
	return c.sender.syncSpool(ctx)
}

// Close flushes all recorders and trackers, waits until their values are acknowledged or ctx ends,
// and stops the client's goroutines. If ctx has no deadline, Close waits for as long as the backlog
// drains; see Options.CloseTimeout. With a cancelled context nothing can be sent, so pass a new
// context rather than the program's.
//
// Values that could not be sent are described by an *UnsentError and, unless they are in the spool,
// reported to the logger and OnDrop. The error of an unwritable spool is then joined to it. Losses
// that no Flush has returned are joined to the error. A second Close returns ErrClosed.
func (c *Client) Close(ctx context.Context) error {
	ctx, cancel := c.sender.clock.withDefaultLimit(ctx, c.options.CloseTimeout)
	defer cancel()
	sources, ok := c.sender.markClosed()
	if !ok {
		return ErrClosed
	}
	defer c.conn.close()
	return c.sender.shutdown(ctx, sources)
}

// Stats returns a snapshot of the client's counters.
func (c *Client) Stats() Stats {
	s := c.sender.snapshotStats()
	c.conn.fillStats(&s)
	return s
}
