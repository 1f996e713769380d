package textmatch

import "strings"

// This file understands members up to 0.5.0. Call it only if the field that replaces a text is absent.

// BelowFloorSuffix ends the alarm of a member that is below its disk floor. Leaders up to 0.5.0 recognise the
// alarm by it, so it must not change.
const BelowFloorSuffix = " of free disk for its log, so deleting data is not enough"

// IsBelowFloorAlarm stands in for HeartbeatResponse.below_disk_floor.
func IsBelowFloorAlarm(text string) bool { return strings.HasSuffix(text, BelowFloorSuffix) }

// StaleCause stands in for BeginResponse.stale_cause.
func StaleCause(notice string) string { return strings.TrimPrefix(notice, "may be out of date: ") }

// Cause stands in for ErrorDetail.bytes_before_cause and bytes_after_cause.
func Cause(message, field string) string {
	return strings.TrimSuffix(WithoutField(message, field), ": unknown metric")
}

// WithoutField removes the field from the start of a member's message. client.RefusedError needs it with members of
// any release: programs of 0.5.0 compare that struct, so it cannot have a field for the cause.
func WithoutField(message, field string) string { return strings.TrimPrefix(message, field+": ") }

// UnknownMetric stands in for ReadHead.all_quarantined. It also removes the member's advice from ReadHead.unknown,
// because the gateway gives the hint.
func UnknownMetric(text string) (cause string, allQuarantined bool) {
	cause, _, _ = strings.Cut(text, ` exists only with labels; query "`)
	return cause, strings.HasSuffix(text, ": all of its values are quarantined")
}
