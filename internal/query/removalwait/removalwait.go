// Package removalwait lets the caller of a listing state which metric names its result can depend on.
//
// A listing waits for the deletes, quarantines and releases of all names that it selects. Many callers select more
// names than they need, and discard the others afterwards.
package removalwait

// Name is a metric name with a delete, quarantine or release in progress. Its lists include all that the name has
// before and after that command.
type Name struct {
	Name   string
	Units  []string // the values of window.UnitLabel
	Labels []string // stored label names; empty on a gateway
}

// Func reports whether a listing must wait for a name. If not, the listing omits it. A nil Func accepts all names.
//
// It runs on the goroutine of the listing, maybe several times for a name. It must not block.
type Func func(Name) bool

// Accepts calls f, unless it is nil.
func (f Func) Accepts(n Name) bool { return f == nil || f(n) }

// Never is the Func of a listing that omits every name that it would have to wait for.
func Never(Name) bool { return false }
