package translate

import (
	"errors"
	"fmt"

	"github.com/distributed-median-tracker/dmt/window"
)

// AdviceStart begins the text that ExtendError adds.
const AdviceStart = "; for this PromQL, query "

// ExtendError adds the translation of a text to the *window.InputError that rejects it as a selector. It
// returns other errors unchanged.
func ExtendError(err error, text string) error {
	invalid, ok := errors.AsType[*window.InputError](err)
	if !ok || invalid.Field != "metric" || invalid.Reason != window.ReasonBadMetric {
		return err
	}

	q, ok := PromQL(text)
	if !ok {
		return err
	}

	extended := *invalid
	extended.Message += AdviceStart + q.ResolveNodes(nil).String()
	if literal, ok := LiteralPromQL(text); ok && q.Suffix != "" && q.Suffix != "_bucket" {
		extended.Message += fmt.Sprintf("; if %s is a metric of its own, query %v", literal.Name, literal.ResolveNodes(nil))
	}
	return &extended
}
