package textmatch

import "strings"

// Cause returns the cause in the message of an error whose detail does not locate it.
func Cause(message, field string) string {
	return strings.TrimSuffix(WithoutField(message, field), ": unknown metric")
}

// WithoutField removes the field from the start of a member's message. A client.RefusedError holds the whole message.
func WithoutField(message, field string) string { return strings.TrimPrefix(message, field+": ") }
