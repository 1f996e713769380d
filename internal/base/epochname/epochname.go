// Package epochname dates the name of an epoch, which begins with each restore or recovery of a cluster.
package epochname

import "time"

// Prefix returns the start of the name of an epoch that begins at t. The names of later epochs sort after it.
func Prefix(t time.Time) string { return t.UTC().Format("20060102T150405Z") }
