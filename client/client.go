package client

import (
	"cmp"
	"context"
	crand "crypto/rand"
	"crypto/tls"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

const (
	defaultFlushEvery = 10 * time.Second
	defaultTimeout    = 5 * time.Second
	defaultInFlight   = 4
	maxInFlight       = 8
	defaultPending    = 64 << 20
	defaultSpoolAge   = 7 * 24 * time.Hour
	defaultMetrics    = 10_000

	// minFlushEvery keeps the clock goroutine from spinning. What is below it is
	// most often a number without its unit, and refused.
	minFlushEvery = time.Millisecond

	// closeWithin bounds a Close whose context has no deadline. More lets a slower
	// cluster take the rest, less ends the process sooner.
	closeWithin = 30 * time.Second

	// roomWithin is how long somebody who loads much waits for an acknowledgement
	// before old values are coarsened. It is longer than an election takes.
	roomWithin = 10 * time.Second

	// jitterShare is the most by which a shipment is late on purpose, as a
	// share of its interval. More spreads a fleet better, less answers sooner.
	jitterShare = 0.1
)

// HTTPClient sends one request: *http.Client does, and so does a test's own.
type HTTPClient interface {
	Do(*http.Request) (*http.Response, error)
}

// Options tune a Client. The zero value is right for production.
type Options struct {
	// FlushEvery is how often a recorder ships what it has counted, unless its
	// own options say otherwise. 0 means 10 s, the width of a bucket: every
	// bucket is then shipped once. Shorter shows values sooner and ships a
	// bucket in several parts; longer ships several buckets at once. New refuses
	// less than 1 ms.
	FlushEvery time.Duration

	// MaxInFlight is how many batches may be on their way at once. 0 means 4;
	// the most is 8.
	MaxInFlight int

	// Timeout bounds one try of a request. 0 means 5 s.
	Timeout time.Duration

	// MaxPendingBytes bounds the memory of sketches that are not yet
	// acknowledged. 0 means 64 MiB. Past it the oldest buckets that were never
	// sent are merged into ones of a minute, and as that fills of ten minutes,
	// an hour and a day: no value is lost, but those are then found at the
	// beginning of their minute or hour. When that is not enough the oldest are
	// dropped. Stats and the logger tell of both, OnCoarsen of the one and
	// OnDrop of the other.
	MaxPendingBytes int64

	// MaxMetrics bounds how many metrics, labels included, the recorders of the
	// client count under in its life. 0 means 10,000, a tenth of what a cluster
	// takes of all its clients; negative means no bound. The values of further ones
	// are counted under their name with the one label overflow="true", and the
	// logger tells of it: most often a label holds a path or an id.
	MaxMetrics int

	// Spool names a directory for what is not acknowledged yet, so that it
	// survives the process: see RecorderOptions.Spool. With it here, New fails
	// where it cannot be opened, and trackers spool without any Recorder.
	Spool string

	// SpoolBytes bounds the sketches in the spool; the file may be up to twice
	// as large. What is in the spool is in memory, too, so MaxPendingBytes
	// bounds it as well: the smaller counts, and is the default.
	SpoolBytes int64

	// SpoolAge is how long a sketch may wait in the spool before it is given up
	// and reported. 0 gives up only what was sent without an answer, after 7
	// days: by then the cluster has forgotten whether it had counted the batch.
	// Negative means for ever.
	SpoolAge time.Duration

	// Logger receives what an operator should read, such as what was lost and
	// why. Nil means slog.Default() as it is when New is called;
	// slog.New(slog.DiscardHandler) keeps the client silent.
	Logger *slog.Logger

	// TLS makes the client's own connections encrypted ones: addresses without a scheme
	// are then https. It has the cluster's authority in RootCAs, and a certificate of that
	// authority unless there is a Token.
	TLS *tls.Config

	// Token is the secret by which the cluster knows the client; see CreateToken. Empty
	// sends none, which is enough for a cluster without tokens.
	Token string

	// TokenFile names a file with the secret, in place of Token. It is read again when it
	// changes, within a second, so that a new secret needs no restart; while it cannot be
	// read, the secret before stays in use. New fails if the file cannot be read or all users
	// may write it, and logs a warning if all users may read it.
	TokenFile string

	// HTTPClient carries the requests. Nil means one of the client's own: it
	// keeps connections alive, and follows no redirects to other hosts.
	HTTPClient HTTPClient

	// OnDrop is told of every loss, in the background and one at a time: it
	// should be quick, and may not call Close. Nil means nobody is.
	OnDrop func(Dropped)

	// OnCoarsen is told when values lose their place in time for want of
	// memory, under the rules of OnDrop. Nil means nobody is.
	OnCoarsen func(Coarsened)

	// OnDenied is called when the cluster keeps rejecting recorded values because the
	// token is missing, invalid or too limited. The client keeps the values, and calls it
	// again for each retry that is rejected. Calls may be concurrent, and must neither
	// block nor call Close. It may be nil.
	OnDenied func(error)
}

// Client talks to one cluster. It is safe for concurrent use, holds one
// identity under which every batch is counted exactly once, and must be closed.
type Client struct {
	options   Options
	log       *slog.Logger
	members   *members
	transport *transport
	random    func() float64 // in [0, 1)

	life context.Context // ends the background work
	end  context.CancelFunc
	work sync.WaitGroup // every goroutine of the client
	kick chan struct{}  // wakes the clock goroutine: something new to look at

	collect sync.Mutex // held while values are moved from recorders to the queue
	opening sync.Mutex // held while a spool is opened

	inherited account // of what an earlier process left in the spool

	openNow    atomic.Int64 // same as open, for those without the lock
	ownBuckets atomic.Int64 // explicit buckets that handles hold open

	naming  sync.Mutex                 // guards metrics
	metrics map[window.Metric]struct{} // that were ever counted under

	mu        sync.Mutex // guards what follows
	accounts  map[*account]struct{}
	open      int64   // start of the bucket that recorders count into, unix seconds
	jitter    float64 // of the shipments of this bucket, in [0, 1)
	ticking   bool    // the clock goroutine runs
	closed    bool    // no recorder may be added
	queue     queue
	spool     *spooler // nil without one
	cluster   cluster
	producer  *producer
	inFlight  int           // batches
	learning  bool          // a goroutine asks for the cluster's settings
	failure   error         // of the last try, nil once one succeeded
	denied    error         // why the cluster takes no values from this client, nil once it does
	stuck     bool          // nothing was acknowledged while somebody waited for room
	moved     chan struct{} // closed when the fate of a batch is known
	hurry     chan struct{} // closed to cut waits between tries short
	warned    time.Time     // of clock skew
	drops     []Dropped     // to be reported
	widened   []Coarsened   // to be reported, too
	reporting bool          // a goroutine does
	reported  bool          // Close has reported the last ones
	late      bool          // somebody has heard of values that were added after Close
	stats     Stats
}

// New returns a client of the cluster whose members are at addrs, each
// host:port or a URL with scheme http or https. The URL of a reverse proxy may
// have a path.
//
// One address is enough, since any member passes requests on; with all of them
// the client survives the loss of any. Clients that are given the same addresses
// spread over them.
//
// New does not use the network, so it fails only for an invalid address, for
// options out of range, and for a spool or a token that cannot be read.
func New(addrs []string, o Options) (*Client, error) {
	if err := o.fill(); err != nil {
		return nil, err
	}
	token, err := newCredential(&o)
	if err != nil {
		return nil, err
	}
	t := newTransport(&o, token)
	m, err := newMembers(addrs, t)
	if err != nil {
		return nil, err
	}
	c := &Client{
		options:   o,
		log:       o.Logger,
		members:   m,
		transport: t,
		random:    rand.Float64,
		kick:      make(chan struct{}, 1),
		accounts:  make(map[*account]struct{}),
		metrics:   make(map[window.Metric]struct{}),
		producer:  newProducer(),
		hurry:     make(chan struct{}),
		moved:     make(chan struct{}),
	}
	c.inherited = account{client: c, source: inherited{}, every: o.FlushEvery}
	c.life, c.end = context.WithCancel(context.Background())
	if o.Spool != "" {
		if err := c.openSpool(o.Spool); err != nil {
			return nil, err
		}
	}
	return c, nil
}

func (o *Options) fill() error {
	bad := func(field, message string) error {
		return &window.InputError{Field: field, Reason: "range", Message: message}
	}
	switch {
	case !validFlushEvery(o.FlushEvery):
		return bad("FlushEvery", badFlushEvery(o.FlushEvery))
	case o.MaxInFlight < 0 || o.MaxInFlight > maxInFlight:
		return bad("MaxInFlight", "is not in 0..8")
	case o.Timeout < 0:
		return bad("Timeout", "is negative")
	case o.MaxPendingBytes < 0:
		return bad("MaxPendingBytes", "is negative")
	case o.SpoolBytes < 0:
		return bad("SpoolBytes", "is negative")
	}
	o.FlushEvery = cmp.Or(o.FlushEvery, defaultFlushEvery)
	o.MaxInFlight = cmp.Or(o.MaxInFlight, defaultInFlight)
	o.Timeout = cmp.Or(o.Timeout, defaultTimeout)
	o.MaxPendingBytes = cmp.Or(o.MaxPendingBytes, defaultPending)
	o.MaxMetrics = cmp.Or(o.MaxMetrics, defaultMetrics)
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	return nil
}

func validFlushEvery(d time.Duration) bool { return d == 0 || d >= minFlushEvery }

func badFlushEvery(d time.Duration) string {
	return fmt.Sprintf("%v is less than %v; a time.Duration counts nanoseconds", d, minFlushEvery)
}

// newIdentity returns 128 random bits.
func newIdentity() (id [16]byte) {
	// crypto/rand.Read never fails: it ends the process where it cannot work.
	_, _ = crand.Read(id[:])
	return id
}

// Flush returns nil when everything that was added before the call, through
// any recorder or tracker of the client, is counted by the cluster. An
// *UnsentError says what is still on its way when ctx ends; a *RefusedError
// (several are joined) says what was lost since the last Flush.
func (c *Client) Flush(ctx context.Context) error {
	if c.isClosed() {
		return ErrClosed
	}
	c.mu.Lock()
	accounts := c.listAccounts()
	c.mu.Unlock()
	return c.flush(ctx, accounts)
}

// Close flushes all recorders and trackers, waits until everything is
// acknowledged or ctx ends, and then ends the client's background work. Without
// a deadline it waits for 30 s at most. A context that has ended already leaves
// no time to send anything: give Close one of its own, not that of the program.
//
// What could not be sent is in the *UnsentError, and is reported to the logger
// and OnDrop; losses not reported before are joined to it. A second Close
// returns ErrClosed.
func (c *Client) Close(ctx context.Context) error {
	ctx, cancel := withDeadline(ctx, closeWithin)
	defer cancel()
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		return ErrClosed
	}
	c.closed = true
	accounts := c.listAccounts()
	c.mu.Unlock()

	for _, a := range accounts {
		a.source.shut()
	}
	unsent := c.settled(ctx, accounts)
	lost := c.takeLosses(accounts)
	for _, a := range accounts {
		if r, ok := a.source.(*Recorder); ok {
			lost = join(lost, r.openLocals())
		}
	}
	c.mu.Lock()
	c.end() // under the lock: no goroutine is started after it
	c.mu.Unlock()
	c.work.Wait()
	safe, spoolErr := c.closeSpool()
	values, batches := c.abandon(safe, unsent)
	c.report()
	c.mu.Lock()
	c.reported = true
	c.mu.Unlock()
	c.transport.close()
	if unsent == nil || values == 0 {
		return join(lost, spoolErr)
	}
	unsent.Values, unsent.Batches = values, batches
	if safe {
		unsent.Spooled = values
	}
	return join(unsent, lost, spoolErr)
}

func (c *Client) isClosed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.closed
}

// withDeadline returns ctx, which ends after the time given if it has no deadline.
func withDeadline(ctx context.Context, within time.Duration) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, within)
}

// Stats returns what the client has done so far.
func (c *Client) Stats() Stats {
	c.collect.Lock() // or values on their way to the queue would be missing
	defer c.collect.Unlock()
	c.mu.Lock()
	accounts := c.listAccounts()
	s := c.stats.clone()
	s.PendingBytes = c.queue.bytes
	c.mu.Unlock()
	for _, a := range accounts {
		a.source.count(&s)
	}
	s.RawBytes = 8 * s.Values
	s.BytesSent, s.Requests = c.transport.sent.Load(), c.transport.requests.Load()
	return s
}
