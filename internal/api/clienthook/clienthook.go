// Package clienthook gives the commands and tests of this module the functions of package client that its users
// should not see. Package client sets the variables when it is initialised. Their arguments have no precise type,
// because that package imports this one.
package clienthook

import (
	"context"
	"errors"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Of returns the further methods of client, a *client.Client.
var Of func(client any) Hook

// Hook adds to a Client the generic method that an interface cannot have.
type Hook struct{ Client }

// RPC has the methods for Hook.Call, such as RPC.Clock.
type RPC = dmtv1connect.TrackerClient

// Call sends a request unchanged to an idempotent unary method, and returns the raw response.
func (h Hook) Call[Q, R any](ctx context.Context, method func(RPC, context.Context, *Q) (*R, error), request *Q) (*R, error) {
	res, err := h.Retry(ctx, func(ctx context.Context, member RPC) (any, error) { return method(member, ctx, request) })
	if err != nil {
		return nil, err
	}
	return res.(*R), nil
}

// CheckClock makes sure that the next values of recorder, a *client.Recorder, get the present time.
// The client alone does not notice a freeze of the process while it records at a high rate.
//
// A command calls it after each read of its input, where reading the clock costs little beside the
// system call. It is safe for concurrent use, and never waits for the network.
var CheckClock func(recorder any)

// LoadChunkValues is the number of values that a client.Load reads before it sends them. The batches depend on it, and the
// cluster identifies a batch only by its sequence number. So a load must be resumed with the number that it began with.
const LoadChunkValues = 20_000

// PinLoad gives load, a new *client.Load, the settings of its first run. The cluster rejects a batch if it does not know
// the producer although clockMs is over a week ago. A chunk may grow to maxChunkValues while its bucket lasts. With
// onlyChecks, the load fails in place of sending a new batch.
var PinLoad func(load any, clockMs int64, maxChunkValues int, onlyChecks bool)

// ErrLoadUnfinished is the error of such a load.
var ErrLoadUnfinished = errors.New("the earlier runs have not sent all batches")

// AwaitLoad collects the results of the batches that load, an abandoned *client.Load, has in flight.
var AwaitLoad func(load any)

// Client is a client.Client as this module sees it. All requests have the retries and errors of the exported methods.
type Client interface {
	// Retry implements Hook.Call. It returns the response of the first attempt that succeeds.
	Retry(ctx context.Context, attempt func(context.Context, RPC) (any, error)) (any, error)

	// CompressFast makes requests up to 8 % larger, and their compression two to three times as fast. Call it before the first.
	CompressFast()

	Query(context.Context, window.Query, QueryOptions) (window.Answer, error)
	LabelNames(ctx context.Context, name string, read window.Read) ([]string, error)

	// AvailableNames is MetricNames without the names for whose delete or quarantine it would have to wait.
	AvailableNames(context.Context) ([]string, error)

	// These complete the request or choose the member, unlike Hook.Call. Commands print fields of the raw response
	// that the types of package client lack.
	Reach(context.Context) (*dmtv1.StatusResponse, error)
	Status(context.Context) (*dmtv1.StatusResponse, error)
	Metrics(context.Context, *dmtv1.MetricsRequest) (*dmtv1.MetricsResponse, error)
	Senders(ctx context.Context, name, node string) (*dmtv1.SendersResponse, error)
	Usage(ctx context.Context, pattern, sort string, limit uint32) (*dmtv1.UsageResponse, error)
	Quarantines(context.Context, window.Read) (*dmtv1.QuarantinesResponse, error)
	SetClock(context.Context, time.Time) (*dmtv1.ClockResponse, error)

	// Compact waits for a compaction of the member at the first address. The run 0 starts one. progress gets
	// each response before the last.
	Compact(ctx context.Context, run uint64, progress func(*dmtv1.CompactResponse)) (*dmtv1.CompactResponse, error)

	// These pass each part of a stream to yield. They return its final message, or nil if yield returns false.
	NodesStream(ctx context.Context, metric string, read window.Read, yield func([]*dmtv1.NodeInfo) bool) (*dmtv1.NodesResponse, error)
	Sketches(ctx context.Context, q window.Query, yield func([]StoredSketch) bool) (*dmtv1.SketchesResponse, error)

	// IncludeHints wraps the client's errors in an api.HintError if the cluster has sent a hint. This includes
	// ErrNoData, which users may compare with ==. Call it while no request runs.
	IncludeHints()

	// Settled returns the sequence numbers that the cluster has processed, for up to 4096 producers. The result
	// reflects all batches acknowledged before the call, and each of its producer IDs has 16 bytes.
	Settled(ctx context.Context, producers [][16]byte) (*dmtv1.SettledResponse, error)

	// HandIn resubmits a batch that "dmt salvage" has found in the log of a stopped member.
	HandIn(context.Context, *dmtv1.Batch) (*dmtv1.BatchResult, error)

	// PlanRemoval returns the spans that r would affect and coarsen now, or its error.
	PlanRemoval(ctx context.Context, r Removal) (*dmtv1.PlanRemovalResponse, error)

	// These return the raw response and the Matches of a client.Deleted. Quarantine also runs a release.
	Delete(context.Context, Deletion) (*dmtv1.DeleteResponse, []window.NodeMatch, error)
	Quarantine(context.Context, Removal) (*dmtv1.QuarantineResponse, []window.NodeMatch, error)

	// ReportLoss tells the cluster's table of senders of values that were kept from recorder, a *client.Recorder.
	// It affects no counter or error of the client.
	ReportLoss(recorder any, metric, reason string, values uint64)

	// HandleWithinLimit returns the *client.Handle of a valid metric in recorder, a *client.Recorder. Where
	// Recorder.Metric would return an overflow metric, it returns false.
	HandleWithinLimit(recorder any, m window.Metric) (handle any, ok bool)

	// RemembersMetric reports whether Options.MaxMetrics, which must not be negative, treats m as known. A cache of
	// handles should drop all others, because the limit does not apply to a kept handle.
	RemembersMetric(m window.Metric) bool

	// OpenSpool is like Options.Spool, except that a full or read-only disk is never an error. The client then works
	// from memory, and opens the spool when it can.
	OpenSpool(dir string) error

	// SpoolError returns the reason why the spool is unwritable at present, or nil.
	SpoolError() error

	// Kill lets a test stop the client as kill -9 would, except that steps in progress run to completion.
	Kill() error

	// BeginWith lets a test choose the plain-text addresses that are tried first. Call it before the first request.
	BeginWith(addrs ...string)
}

// StoredSketch converts to a client.StoredSketch.
type StoredSketch struct {
	Metric window.Metric
	Node   string
	Start  time.Time
	Width  time.Duration
	Sketch *sketch.Sketch
}

// Deletion converts to a client.Deletion.
type Deletion struct {
	Metric     string
	Nodes      []string
	NodeSyntax window.NodeSyntax
	Span       window.Span
	Outward    bool

	AllowCoarsening bool
}

// Removal is a delete, quarantine or release.
type Removal struct {
	Deletion
	Kind       RemovalKind
	Reason, By string // of a quarantine or release
}

// RemovalKind is the name of a command that removes values from a metric or from its quarantine.
type RemovalKind string

// The kinds of removal.
const (
	Delete     RemovalKind = "delete"
	Quarantine RemovalKind = "quarantine"
	Release    RemovalKind = "release"
)

// QueryOptions are the fields of a request that a window.Query lacks.
type QueryOptions struct {
	// PresenceOnly asks only which steps have values. A result with a Count of 0 then stands for a run of such
	// steps; see presence_only in tracker.proto.
	PresenceOnly bool

	// MissingClusters tells a gateway not to wait for these clusters.
	MissingClusters []string
}
