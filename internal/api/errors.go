package api

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/textmatch"
	"github.com/distributed-median-tracker/dmt/window"
)

// Machine-readable error reasons. A reason never changes its meaning.
const (
	// Reasons for invalid input, sent with the code invalid_argument.
	ReasonEmpty          = window.ReasonEmpty
	ReasonTooLong        = window.ReasonTooLong
	ReasonTooMany        = window.ReasonTooMany
	ReasonBadMetric      = window.ReasonBadMetric
	ReasonBadNode        = window.ReasonBadNode
	ReasonBadTime        = window.ReasonBadTime
	ReasonNotFinite      = window.ReasonNotFinite
	ReasonRange          = window.ReasonRange
	ReasonBadJSON        = "bad_json"        // malformed JSON, or a value of the wrong type
	ReasonUnknownField   = "unknown_field"   // a key that the message does not have
	ReasonDuplicate      = "duplicate_field" // a key given twice
	ReasonNull           = "null"            // null where a value is needed
	ReasonCorruptSketch  = "corrupt_sketch"
	ReasonTooManyEntries = "too_many_entries"

	// Reasons for a time outside the accepted range, sent with the code out_of_range.
	ReasonTooOld = "too_old"
	ReasonTooNew = "too_new"

	// The following error reasons mean that a request conflicts with the cluster's state. Their RPC
	// status code is failed_precondition.
	ReasonPrecision           = "precision"
	ReasonClusterID           = "cluster_id"
	ReasonTooOldToDeduplicate = "too_old_to_deduplicate"
	ReasonWindow              = "window"         // the batch's sequence number is too far ahead
	ReasonMemberTooOld        = "member_too_old" // a peer's release or the cluster format is too old
	ReasonHoldsData           = "holds_data"     // a server cannot join the cluster because it already holds data

	ReasonClock = "clock" // the log clock cannot be set to the requested time

	ReasonUnknownMetric = "unknown_metric" // the metric does not exist (status not_found)
	ReasonNoData        = "no_data"        // the query found no values (status not_found)
	ReasonUnknownMember = "unknown_member" // no member has the given ID (status not_found)

	ReasonUnknownRun          = "unknown_run"          // no compaction has the given run number (status not_found)
	ReasonUnknownVerification = "unknown_verification" // no verification has the given ID (status not_found)
	// an ID or name was reused with different content (status already_exists)
	ReasonConflict = "conflict"
	ReasonRunning  = "running" // the member is already running elsewhere (status already_exists)

	// Reasons for an exceeded limit or overload, sent with the code resource_exhausted.
	ReasonTooLarge      = "too_large"
	ReasonOverload      = "overload"
	ReasonDiskFull      = "disk_full"
	ReasonTotalOverflow = "total_overflow"

	// ReasonClocksDiffer means that values must wait, because they are too new or too old for the log clock, but not for
	// the clock of their sender. Like a full disk, it is temporary, and sent with the code resource_exhausted.
	ReasonClocksDiffer = "clocks_differ"

	// Reasons for a cluster that is temporarily unable to serve, sent with the code unavailable or
	// deadline_exceeded.
	ReasonNoLeader     = "no_leader"
	ReasonNoQuorum     = "no_quorum"
	ReasonTimeout      = "timeout"
	ReasonShuttingDown = "shutting_down"

	// ReasonSplitCluster means that the member rejects values because a restore or recovery has replaced
	// its cluster, or was undone. Its status is unavailable, and it names no leader.
	ReasonSplitCluster = "split_cluster"

	ReasonTooStale = "too_stale" // the member lags more than the caller accepts (status unavailable)

	// Reasons for an HTTP request that does not match its route.
	ReasonUnknownMethod = "unknown_method" // the path names no RPC
	ReasonHTTPMethod    = "http_method"    // the HTTP method is not POST
	ReasonContentType   = "content_type"

	ReasonClientTooOld = "client_too_old" // the client cannot decode the response (status unimplemented)

	ReasonDamagedRecord = "damaged_record" // a stored record is corrupt; data_loss for a read, unavailable for a write

	// The following error reasons mean that access is denied. ReasonNeedsTLS,
	// ReasonNeedsCredentials and ReasonBadToken have the RPC status code unauthenticated. The
	// reasons from ReasonNotMember to ReasonOrigin have the code permission_denied.
	ReasonNeedsTLS         = "needs_tls"         // the connection is not encrypted
	ReasonNeedsCredentials = "needs_credentials" // the request has neither a token nor a certificate
	ReasonBadToken         = "bad_token"         // the token is unknown, expired or revoked
	ReasonNotMember        = "not_member"
	ReasonRole             = "role"    // the token's role does not allow the call
	ReasonLimited          = "limited" // the token is restricted to other metrics or nodes
	ReasonOrigin           = "origin"  // a cross-origin request from a browser

	// Reasons that only a gateway gives. ErrorDetail.Limit lists the clusters concerned. The first has the
	// status unavailable, and the others have failed_precondition.
	ReasonClusterUnavailable  = "cluster_unavailable"  // a cluster does not respond, or has no leader
	ReasonClusterOutdated     = "cluster_outdated"     // a cluster's release cannot serve a gateway
	ReasonClusterDuplicate    = "cluster_duplicate"    // two entries are one cluster, or copies of one
	ReasonClusterIncompatible = "cluster_incompatible" // bucket widths, token limits or cluster IDs differ
	ReasonGateway             = "gateway"              // the request must go to a cluster itself

	ReasonUnknownToken = "unknown_token" // no token has the given name (status not_found)
	ReasonLastAdmin    = "last_admin"    // the change would leave no admin token (status failed_precondition)
)

// ErrorDetail is the machine-readable part of an error, as in tracker.proto.
type ErrorDetail struct {
	Reason       string      // one of the Reason constants
	Field        string      // path of the invalid field
	Limit        string      // the exceeded limit, or the accepted values
	Leader       string      // address of the leader, if the caller should retry there
	RetryAfterMs int64       // minimum wait before a retry; 0 if unspecified
	Cause        string      // a part of the message; see CauseOf
	Hint         *dmtv1.Hint // the query to try instead; may be nil
}

// ShortRetryMs is the RetryAfterMs of transient errors, such as overload or an election.
const ShortRetryMs = 250

// HintError is Err with the hint of a response, which may be nil. The text is that of Err.
type HintError struct {
	Err  error
	Hint *dmtv1.Hint
}

func (e HintError) Error() string { return e.Err.Error() }
func (e HintError) Unwrap() error { return e.Err }

// maxHintBytes limits the hint of an error. gRPC sends it in the trailers, which some clients limit to 8 KiB.
const maxHintBytes = 1 << 10

// Detail returns an ErrorDetail without a leader or a retry delay.
func Detail(reason, field, limit string) ErrorDetail {
	return ErrorDetail{Reason: reason, Field: field, Limit: limit}
}

// Error builds an error with its detail attached. The message may quote user input, so it is made
// valid UTF-8 and truncated to 1 KiB.
func Error(code connect.Code, detail ErrorDetail, format string, args ...any) *connect.Error {
	whole := strings.ToValidUTF8(fmt.Sprintf(format, args...), "\uFFFD")
	message := sanitiseText(whole, maxErrorTextBytes)
	e := connect.NewError(code, errors.New(message))

	// Only the position of the cause is sent, because its wording may differ between members, and a detail must not.
	var before, after *uint32
	if at := strings.LastIndex(whole, detail.Cause); detail.Cause != "" && 0 <= at && at < len(message) {
		before = new(uint32(at))
		after = new(uint32(max(0, len(message)-at-len(detail.Cause))))
	}

	// A hint quotes user input too, but a part of one would mislead.
	if b, err := proto.Marshal(detail.Hint); err != nil || len(b) > maxHintBytes {
		detail.Hint = nil
	}

	d, err := connect.NewErrorDetail(&dmtv1.ErrorDetail{
		Reason:       sanitiseText(detail.Reason, maxErrorTextBytes),
		Field:        sanitiseText(detail.Field, maxErrorTextBytes),
		Limit:        sanitiseText(detail.Limit, maxErrorTextBytes),
		Leader:       sanitiseText(detail.Leader, maxErrorTextBytes),
		RetryAfterMs: detail.RetryAfterMs,
		Hint:         detail.Hint,

		BytesBeforeCause: before,
		BytesAfterCause:  after,
	})
	if err != nil { // fails only for invalid UTF-8, which sanitiseText has removed
		panic("api: error detail: " + err.Error())
	}
	e.AddDetail(d)
	if detail.RetryAfterMs > 0 {
		seconds := (detail.RetryAfterMs + 999) / 1000
		e.Meta().Set("Retry-After", strconv.FormatInt(seconds, 10))
	}
	return e
}

// FieldError is Error for a message that begins with detail.Field. The detail locates the rest of the message,
// so that a caller can give the field another name.
func FieldError(code connect.Code, detail ErrorDetail, format string, args ...any) *connect.Error {
	detail.Cause = fmt.Sprintf(format, args...)
	return Error(code, detail, "%s: %s", detail.Field, detail.Cause)
}

// CauseOf returns the message of an error without the field that it begins with, or the "unknown metric" that
// it ends with.
func CauseOf(err error) string {
	detail, _ := FromError(err)
	message := MessageOf(err)

	before, after := int64(detail.GetBytesBeforeCause()), int64(detail.GetBytesAfterCause())
	if detail == nil || detail.BytesBeforeCause == nil || before+after > int64(len(message)) {
		return textmatch.Cause(message, detail.GetField())
	}
	return message[before : int64(len(message))-after]
}

// FromError returns the detail of an error that a member sent, or that Error
// built.
func FromError(err error) (detail *dmtv1.ErrorDetail, ok bool) {
	var e *connect.Error
	if !errors.As(err, &e) {
		return nil, false
	}
	for _, d := range e.Details() {
		if v, err := d.Value(); err == nil { // skip details of types unknown to this build
			if detail, ok := v.(*dmtv1.ErrorDetail); ok {
				return detail, true
			}
		}
	}
	return nil, false
}

// MessageOf returns the text of an error, without the code if it is a Connect error.
func MessageOf(err error) string {
	if wire, ok := errors.AsType[*connect.Error](err); ok {
		return wire.Message()
	}
	return err.Error()
}

// IsPlainTimeout reports whether a request ran out of time while it waited for a response, rather than
// while it retried after other errors.
func IsPlainTimeout(err error) bool {
	last, ok := errors.AsType[*connect.Error](err)
	if ok && last.Code() != connect.CodeDeadlineExceeded {
		return false
	}
	return errors.Is(err, context.DeadlineExceeded)
}

// InputError converts a validation error to a Connect error: out_of_range for too_old and too_new,
// invalid_argument for everything else.
func InputError(err *window.InputError) *connect.Error { return HintedInputError(err, nil) }

// HintedInputError is InputError with a hint, which may be nil.
func HintedInputError(err *window.InputError, h *dmtv1.Hint) *connect.Error {
	code := connect.CodeInvalidArgument
	if err.Reason == ReasonTooOld || err.Reason == ReasonTooNew {
		code = connect.CodeOutOfRange
	}
	detail := ErrorDetail{Reason: err.Reason, Field: err.Field, Limit: err.Limit, Hint: h}
	return FieldError(code, detail, "%s", err.Message)
}

// sanitiseText returns s as valid UTF-8, truncated at a character boundary to at most limit bytes.
func sanitiseText(s string, limit int) string {
	if s = strings.ToValidUTF8(s, "\uFFFD"); len(s) <= limit {
		return s
	}
	const dots = "..."
	cut := limit - len(dots)
	for !utf8.RuneStart(s[cut]) {
		cut--
	}
	return s[:cut] + dots
}

// IndexInField returns the index after list in the field of an error, such as 17 for "entries" in
// batches[0].entries[17].sketch.
func IndexInField(field, list string) (int, bool) {
	_, rest, hasList := strings.Cut(field, list+"[")
	digits, _, hasEnd := strings.Cut(rest, "]")
	i, err := strconv.Atoi(digits)
	return i, hasList && hasEnd && err == nil && i >= 0
}
