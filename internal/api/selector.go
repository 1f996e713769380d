package api

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/internal/query/translate"
	"github.com/distributed-median-tracker/dmt/window"
)

// SelectorFromProto parses the selector of a list request. Errors are *window.InputErrors for the
// field "selector".
func SelectorFromProto(text string) (window.Selector, error) {
	sel, err := window.ParseSelector(text)
	err = translate.ExtendError(err, text)
	if bad, ok := errors.AsType[*window.InputError](err); ok {
		named := *bad
		named.Field = "selector"
		err = &named
	}
	return sel, err
}

// CanonicalSelector returns the canonical text of a selector, in the type that requests use for it.
func CanonicalSelector(text string) (window.Metric, error) {
	sel, err := window.ParseSelector(text)
	return window.Metric(sel.String()), translate.ExtendError(err, text)
}
