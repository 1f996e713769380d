package fileops

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// Guard runs fn and converts a panic or a memory fault into an error that wraps
// ErrPages. bbolt panics on some corrupt pages, and reading a mapped page faults if
// the disk fails or the file was truncated. Both should be reported as corruption instead
// of crashing the process.
func Guard(fn func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch r := recover().(type) {
		case nil:
		case callbackPanic:
			panic(r.value)
		case abort:
			err = r.err
		default:
			err = fmt.Errorf("%w: %v", ErrPages, r)
		}
	}()
	return fn()
}

// ErrPages reports corruption in the page structure of a bbolt file, as opposed to a corrupt
// record.
var ErrPages = errors.New("page structure")

// Abort ends the innermost Guard, which returns err. It is for a read that is so deep in a computation,
// such as a sort, that it cannot return its error.
func Abort(err error) { panic(abort{err}) }

type abort struct{ err error }

// callbackPanic marks a panic as coming from the caller's own code, so that Guard does not report
// it as corruption.
type callbackPanic struct{ value any }

// Unguarded runs a callback from within Guard, and exempts it from Guard's recovery. A panic in the
// callback is a bug, not corruption, so Guard propagates it.
func Unguarded(fn func() error) error {
	defer func() {
		if r := recover(); r != nil {
			panic(callbackPanic{r})
		}
	}()
	return fn()
}
