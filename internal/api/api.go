// Package api defines the wire format: the protobuf messages and Connect services of
// dmt/v1/tracker.proto, a strict JSON encoding for them, the conversions between messages and the
// types of package window, and machine-readable errors.
//
// The same JSON is used everywhere, so the server's responses and the command line's output match
// byte for byte. Keys are written in snake_case and in a fixed order. Counts and integers beyond
// 2^53 are strings. Unknown keys, duplicate keys and null for a field that is not nullable are
// rejected. Every validation error names the field by its path, such as
// "batches[0].entries[17].sketch".
//
// Checks that need cluster state are left to package server: the precision of sketches, the oldest
// accepted time and the current leader.
package api

//go:generate ./generate.sh
