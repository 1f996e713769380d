// Package clienthook gives the commands and tests of this module the functions of package client that its users
// should not see. Package client sets the variables when it is initialised. Their arguments have no precise type,
// because that package imports this one.
package clienthook

import (
	"context"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
)

// Of returns the further methods of client, a *client.Client.
var Of func(client any) Client

// CheckClock makes sure that the next values of recorder, a *client.Recorder, get the present time.
// The client alone does not notice a freeze of the process while it records at a high rate.
//
// A command calls it after each read of its input, where reading the clock costs little beside the
// system call. It is safe for concurrent use, and never waits for the network.
var CheckClock func(recorder any)

// Client is a client.Client as this module sees it. All requests have the retries and errors of the exported methods.
type Client interface {
	Query(context.Context, window.Query, QueryOptions) (window.Answer, error)
	LabelNames(ctx context.Context, name string, read window.Read) ([]string, error)

	// AvailableNames is MetricNames without the names for whose delete or quarantine it would have to wait.
	AvailableNames(context.Context) ([]string, error)

	PlanImport(context.Context, *dmtv1.PlanImportRequest) (*dmtv1.PlanImportResponse, error)
	Import(context.Context, *dmtv1.ImportRequest) (*dmtv1.ImportResponse, error)

	// PlanRemoval returns the span that command would affect now, or its error. The command is a client.Quarantine,
	// of which a delete uses only the Deletion.
	PlanRemoval(ctx context.Context, command any, kind RemovalKind) (window.Span, error)

	// ReportLoss tells the cluster's table of senders of values that were kept from recorder, a *client.Recorder.
	// It affects no counter or error of the client.
	ReportLoss(recorder any, metric, reason string, values uint64)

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
