package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/storage"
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
)

// UsageError is an invalid command line: exit code 2.
type UsageError struct{ Err error }

func (e UsageError) Error() string { return e.Err.Error() }
func (e UsageError) Unwrap() error { return e.Err }

// Usagef is fmt.Errorf for a UsageError.
func Usagef(format string, args ...any) error {
	return UsageError{Err: fmt.Errorf(format, args...)}
}

// badInput are the reasons for which a cluster refuses an invalid request. Most invalid
// requests are found before they are sent, but not those that depend on the cluster.
var badInput = map[string]bool{
	window.ReasonEmpty: true, window.ReasonTooLong: true, window.ReasonTooMany: true, window.ReasonBadMetric: true,
	window.ReasonBadNode: true, window.ReasonBadGlob: true, window.ReasonBadTime: true, window.ReasonRange: true,
	window.ReasonUnknown: true, window.ReasonBadTiers: true, window.ReasonNotAligned: true, window.ReasonNotFinite: true,
	window.ReasonBadNumber: true, window.ReasonBadRange: true, window.ReasonBadPattern: true,
}

// ExitCode sorts an error into the kinds that scripts tell apart.
func ExitCode(err error) int {
	var (
		usage   UsageError
		input   *window.InputError
		refused *client.RefusedError
		failed  Failure
		ended   Outcome
	)
	switch {
	case err == nil:
		return ExitOK
	case errors.As(err, &failed):
		return ExitFailure
	case errors.As(err, &ended):
		return ended.Code
	case errors.As(err, &usage), errors.As(err, &input):
		return ExitUsage
	case errors.Is(err, client.ErrNoData), errors.Is(err, client.ErrUnknownMetric):
		return ExitNoData
	case atLimit(err), Denied(err):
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

// atLimit reports whether the cluster answers but had no room for values, however often the
// client tried again.
func atLimit(err error) bool {
	d, _ := api.FromError(err)
	return d.GetReason() == api.ReasonDiskFull || d.GetReason() == api.ReasonOverload
}

// deniedNext is what to do next when the cluster does not let somebody do something, by
// reason.
var deniedNext = map[string]string{
	api.ReasonNeedsCredentials: `Set DMT_TOKEN_FILE to a file with a token. The first one is made by "dmt token reset --dir DIR" on a member, others by "dmt token create".`,
	api.ReasonBadToken:         `"dmt token list" has the tokens that there are; "dmt token reset --dir DIR" on a member makes one for an admin who has none.`,
	api.ReasonRole:             `"dmt token create" makes a token with another role; it takes that of an admin.`,
	api.ReasonLimited:          `"dmt token create" makes a token for other metrics and nodes; it takes that of an admin.`,
	api.ReasonNeedsTLS:         "",
	api.ReasonNotMember:        "",
}

// Denied reports whether the cluster answers but does not let the caller in, or not do that.
func Denied(err error) bool { return denial(err) != "" }

// denial returns the reason for which an error is Denied, also that of one about values
// that were kept.
func denial(err error) string {
	d, _ := api.FromError(err)
	reason := d.GetReason()
	if refused := (*client.RefusedError)(nil); errors.As(err, &refused) && reason == "" {
		reason = refused.Reason
	}
	if _, ok := deniedNext[reason]; !ok {
		return ""
	}
	return reason
}

// Failure is exit code 1, whatever the error in it would be.
type Failure struct{ Err error }

func (e Failure) Error() string { return e.Err.Error() }
func (e Failure) Unwrap() error { return e.Err }

// Failuref is fmt.Errorf for a Failure.
func Failuref(format string, args ...any) error {
	return Failure{Err: fmt.Errorf(format, args...)}
}

// Outcome is the result of a command as its exit code. The command has shown the reason,
// so no advice follows.
type Outcome struct {
	Code int
	Err  error
}

func (o Outcome) Error() string { return o.Err.Error() }
func (o Outcome) Unwrap() error { return o.Err }

// Report writes an error for a person, with what to do next where that is
// known.
func Report(w io.Writer, err error) {
	Say(w, "dmt: %s", shortenLines(err.Error()))
	var leaderless leaderlessError
	switch {
	case errors.As(err, new(Outcome)):
	case errors.As(err, &leaderless):
		Say(w, "no leader: %s", leaderless.why)
	case atLimit(err):
		Say(w, `"dmt status" shows its alarms, "dmt members" the free disk of each member.`)
	case deniedNext[denial(err)] != "":
		Say(w, "%s", deniedNext[denial(err)])
	case errors.Is(err, client.ErrUnknownMetric):
		Say(w, `See "dmt metrics" for what there is.`)
	case errors.Is(err, client.ErrNoData):
		Say(w, `"dmt metrics" shows from when to when each metric has values, "dmt nodes METRIC" the same of its nodes.`)
	case errors.Is(err, http.ErrSchemeMismatch):
		Say(w, `The member speaks no TLS: leave out --cert, --key and --ca, or give it certificates too.`)
	case errors.As(err, new(*tls.CertificateVerificationError)):
		Say(w, `Compare the clocks of both machines, the end of the member's certificate, and --ca with the authority that signed it.`)
	case ExitCode(err) == ExitUnavailable:
		Say(w, `Is a cluster running there? --addr or DMT_ADDR says where; "dmt local" starts one.`)
	case ExitCode(err) == ExitUsage:
		Say(w, "Run the command with --help for what it takes.")
	}
}

// NoDataError is client.ErrNoData in words that name what was asked.
type NoDataError string

func (e NoDataError) Error() string { return string(e) }

// Is reports whether target is client.ErrNoData.
func (e NoDataError) Is(target error) bool { return target == client.ErrNoData }

// DirError is the error for a data directory that cannot be opened, with what to do if its
// member runs.
func DirError(err error) error {
	if errors.Is(err, storage.ErrLocked) {
		return Failuref("%w: the member runs; stop it first", err)
	}
	return Failure{Err: err}
}
