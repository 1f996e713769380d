package api

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/internal/query/match"
	"github.com/distributed-median-tracker/dmt/window"
)

// SelectorError is the error for a text that is not a selector. It keeps the text, from which a server derives a
// hint.
type SelectorError struct {
	*window.InputError
	Text string
}

func (e SelectorError) Unwrap() error { return e.InputError }

// withSelectorText returns a SelectorError if err rejects text as a selector, and other errors unchanged.
func withSelectorText(err error, text string) error {
	if in, ok := errors.AsType[*window.InputError](err); ok && in.Field == "metric" && in.Reason == window.ReasonBadMetric {
		return SelectorError{in, text}
	}
	return err
}

// SelectorFromProto parses the selector of a list request. Errors are *window.InputErrors for the
// field "selector".
func SelectorFromProto(text string) (window.Selector, error) {
	sel, err := window.ParseSelector(text)
	if in, ok := errors.AsType[*window.InputError](err); ok {
		named := *in
		named.Field = "selector"
		err = SelectorError{&named, text}
	}
	return sel, err
}

// CanonicalSelector returns the canonical text of a selector, in the type that requests use for it.
func CanonicalSelector(text string) (window.Metric, error) {
	sel, err := window.ParseSelector(text)
	return window.Metric(sel.String()), withSelectorText(err, text)
}

// SelectorOf returns the selector that a text of a read stands for. The Go client and the gateway send the selectors
// of reads in the stored form with the field "only", which every release reads alike.
func SelectorOf(r interface{ GetOnly() bool }, text string) string {
	if r.GetOnly() {
		return match.Plain(window.Metric(match.FromStored(text)))
	}
	return text
}
