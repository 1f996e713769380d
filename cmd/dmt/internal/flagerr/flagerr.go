// Package flagerr has the type of an error that concerns one flag.
package flagerr

import "fmt"

// Error concerns the value of a flag. If that is not from the command line, the command names its source.
type Error struct {
	Flag string // without dashes
	Err  error
}

func (e Error) Error() string { return "--" + e.Flag + ": " + e.Err.Error() }
func (e Error) Unwrap() error { return e.Err }

// Errorf is fmt.Errorf for an Error.
func Errorf(flag, format string, args ...any) error {
	return Error{Flag: flag, Err: fmt.Errorf(format, args...)}
}
