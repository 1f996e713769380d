package cli

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/spf13/cobra"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/flagerr"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/window"
)

// Exit codes, as the help of the root command lists them.
const (
	ExitOK          = 0
	ExitFailure     = 1
	ExitUsage       = 2
	ExitNoData      = 3
	ExitUnavailable = 4
	ExitRefused     = 5
	ExitUndecided   = 6
	ExitPartial     = 7
)

// UsageError is an invalid command line: exit code 2.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

// Usagef is fmt.Errorf for a UsageError.
func Usagef(format string, args ...any) error {
	return UsageError{Err: fmt.Errorf(format, args...)}
}

// BadFlagf is Usagef for an error that concerns one flag.
func BadFlagf(flag, format string, args ...any) error {
	return UsageError{Err: flagerr.Errorf(flag, format, args...)}
}

// badInput holds the cluster's rejection reasons that get the exit code of a usage error. The
// command catches most invalid input itself, but some checks depend on the cluster's state.
var badInput = map[string]bool{
	window.ReasonEmpty: true, window.ReasonTooLong: true, window.ReasonTooMany: true, window.ReasonBadMetric: true,
	window.ReasonBadNode: true, window.ReasonBadGlob: true, window.ReasonBadTime: true, window.ReasonRange: true,
	window.ReasonUnknown: true, window.ReasonBadTiers: true, window.ReasonNotAligned: true, window.ReasonNotFinite: true,
	window.ReasonBadNumber: true, window.ReasonBadRange: true, window.ReasonBadPattern: true,
	window.ReasonSparesNothing: true, window.ReasonFurtherLabels: true, window.ReasonCoarsens: true, window.ReasonMixedUnits: true,
}

// ExitCode returns the process exit code for err.
func ExitCode(err error) int {
	var (
		refused *client.RefusedError
		ended   ExitError
	)
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, new(Failure)):
		return ExitFailure
	case errors.As(err, &ended):
		return ended.Code
	case errors.As(err, new(UsageError)), errors.As(err, new(*window.InputError)):
		return ExitUsage
	case errors.Is(err, client.ErrNoData), errors.Is(err, client.ErrUnknownMetric):
		return ExitNoData
	case isDiskFullOrOverloadError(err), IsDenied(err):
		return ExitRefused
	case errors.Is(err, client.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		return ExitUnavailable
	case errors.As(err, &refused) && badInput[refused.Reason]:
		return ExitUsage
	case errors.As(err, &refused):
		return ExitRefused
	}
	return ExitFailure
}

// isSplitClusterError reports whether a member kept rejecting values because of a restore or recovery.
func isSplitClusterError(err error) bool {
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonSplitCluster
}

// isDiskFullOrOverloadError reports whether the cluster kept rejecting values because of a full
// disk or overload.
func isDiskFullOrOverloadError(err error) bool {
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonDiskFull || d.GetReason() == api.ReasonOverload
}

// denialAdvice maps each authentication or authorisation error reason to a suggested next step,
// which may be empty.
var denialAdvice = map[string]string{
	api.ReasonNeedsCredentials: `Set DMT_TOKEN_FILE to a token file. Create the first token with "dmt token reset --dir DIR" on a member, and others with "dmt token create".`,
	api.ReasonBadToken:         `"dmt token list" shows the existing tokens; "dmt token reset --dir DIR" on a member creates a new admin token.`,
	api.ReasonRole:             `An admin can create a token with another role using "dmt token create".`,
	api.ReasonLimited:          `An admin can create a token for other metrics and nodes using "dmt token create".`,
	api.ReasonNeedsTLS:         "",
	api.ReasonNotMember:        "",
}

// IsDenied reports whether err is an authentication or authorisation failure.
func IsDenied(err error) bool { return authFailureReason(err) != "" }

// authFailureReason returns the reason of an authentication or authorisation failure, or "" for other
// errors. It also looks inside a client.RefusedError.
func authFailureReason(err error) string {
	d, _ := api.FromError(err)
	reason := d.GetReason()
	if refused := (*client.RefusedError)(nil); errors.As(err, &refused) && reason == "" {
		reason = refused.Reason
	}
	if _, ok := denialAdvice[reason]; !ok {
		return ""
	}
	return reason
}

// Failure forces exit code 1, regardless of the wrapped error.
type Failure struct{ Err error }

func (e Failure) Error() string { return e.Err.Error() }
func (e Failure) Unwrap() error { return e.Err }

// Failuref is fmt.Errorf for a Failure.
func Failuref(format string, args ...any) error {
	return Failure{Err: fmt.Errorf(format, args...)}
}

// ExitError is an error with an explicit exit code. The command has already printed the reason, so
// ReportError adds no advice.
type ExitError struct {
	Code int
	Err  error

	IsInResult bool // the command's result has stated Err, so ReportError does not repeat it
}

func (o ExitError) Error() string { return o.Err.Error() }
func (o ExitError) Unwrap() error { return o.Err }

// ReportError prints the error of cmd to w, followed by a suggested next step if there is one.
func ReportError(w io.Writer, cmd *cobra.Command, err error) {
	// Another error may have been joined to the stated one.
	if ended, _ := errors.AsType[ExitError](err); ended.IsInResult && ended.Error() == err.Error() {
		return
	}
	Notef(w, "dmt: %s", shortenLines(err.Error()))

	var leaderless leaderlessError
	tried, _ := errors.AsType[triedError](err)
	empty, _ := errors.AsType[EmptyWindowError](err)
	detail, _ := api.FromError(err) // nil if there is none
	switch {
	case errors.As(err, new(ExitError)), errors.As(err, new(HintedError)):
	case unavailableClusters(err) != "":
		Notef(w, "%s", unavailableClusterAdvice(cmd, err))
	case errors.As(err, &leaderless):
		Notef(w, "no leader: %s", leaderless.reason)
	case isDiskFullOrOverloadError(err):
		Notef(w, `"dmt status" shows the alarms, and "dmt members" the free disk space of each member.`)
	case detail.GetReason() == api.ReasonMaxProducers:
		Notef(w, `The cluster remembers each client for a week, and has reached its limit of %s. Raise --max-producers of "dmt serve".`,
			detail.GetLimit())
	case detail.GetReason() == api.ReasonMaxRequests:
		Notef(w, `The cluster has reached its limit of %s request IDs in ten minutes. Frequent callers should use "dmt agent".`, detail.GetLimit())
	case detail.GetReason() == api.ReasonMemberTooOld:
		Notef(w, `"dmt status" names the members that hold the upgrade back; see docs/upgrading.md.`)
	case isSplitClusterError(err):
		Notef(w, `"dmt status" shows how to keep the restore, or undo it.`)
	case denialAdvice[authFailureReason(err)] != "":
		Notef(w, "%s", denialAdvice[authFailureReason(err)])
	case errors.Is(err, client.ErrUnknownMetric):
		Notef(w, `Run "dmt metrics" to list the metrics.`)
	case empty.HasExpired:
		Notef(w, `"dmt retention" and "dmt retention rules" show how long values are kept.`)
	case errors.Is(err, client.ErrNoData):
		Notef(w, `"dmt metrics" shows the time range of each metric, and "dmt nodes METRIC" that of each node.`)
	case errors.Is(err, http.ErrSchemeMismatch):
		Notef(w, `The member does not use TLS: omit --cert, --key and --ca, or configure certificates on the member.`)
	case errors.As(err, new(x509.HostnameError)):
		Notef(w, `Use a host from the member's certificate in --addr, or issue the certificate again with "dmt cert member HOST...".`)
	case errors.As(err, new(*tls.CertificateVerificationError)):
		Notef(w, `Check the clocks of both machines, the expiry of the member's certificate, and that --ca is the CA that signed it.`)
	case IsStall(err):
		Notef(w, `Check the disk, and any member or pipe that the command uses. If it is only slow, raise --stall-timeout.`)
	case errors.As(err, new(timeoutError)):
		Notef(w, `The cluster responded, but did not finish in time. Raise --timeout, or narrow the window or selector of a query.`)
	case ExitCode(err) == ExitUnavailable && (tried.wasReached || detail.GetReason() != ""):
		Notef(w, `"dmt status" shows the alarms, and which members are reachable.`)
	case ExitCode(err) == ExitUnavailable:
		Notef(w, `Is a cluster running there? If that member is down, list the others in --addr or DMT_ADDR, separated by commas. `+
			`To start a new cluster, run "dmt local".`)
	case ExitCode(err) == ExitUsage:
		Notef(w, "Run the command with --help for usage.")
	}
}

// NoDataError reports that a query found no data. Its message names the query. errors.Is treats it
// as client.ErrNoData.
type NoDataError string

func (e NoDataError) Error() string { return string(e) }

// Is reports whether target is client.ErrNoData.
func (e NoDataError) Is(target error) bool { return target == client.ErrNoData }
