// Package unknownmetric has the error behind window.ErrUnknownMetric, to which several layers add facts.
package unknownmetric

import (
	"errors"

	"github.com/distributed-median-tracker/dmt/window"
)

// Error reports that a metric has no values. It matches window.ErrUnknownMetric.
type Error struct {
	Cause          string // names the metric, for people
	AllQuarantined bool   // the metric has values, but quarantines hide them all
}

func (e Error) Error() string { return e.Cause + ": " + window.ErrUnknownMetric.Error() }
func (e Error) Unwrap() error { return window.ErrUnknownMetric }

// WithNote returns e with a further sentence, unless that is empty.
func (e Error) WithNote(note string) Error {
	if note != "" {
		e.Cause += "; " + note
	}
	return e
}

// As returns the Error in err, if there is one.
func As(err error) (Error, bool) { return errors.AsType[Error](err) }
