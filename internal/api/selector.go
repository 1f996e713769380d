package api

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/window"
)

// SelectorFromProto parses the selector of a list request. Errors are *window.InputErrors for the
// field "selector".
func SelectorFromProto(text string) (window.Selector, error) {
	sel, err := window.ParseSelector(text)
	if bad, ok := errors.AsType[*window.InputError](err); ok {
		named := *bad
		named.Field = "selector"
		err = &named
	}
	return sel, err
}
