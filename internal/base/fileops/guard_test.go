package fileops

import (
	"errors"
	"testing"
)

func TestAbort_EndsTheInnermostGuard(t *testing.T) {
	cause := errors.New("cause")
	var inner error
	outer := Guard(func() error {
		inner = Guard(func() error {
			Abort(cause)
			return errors.New("Abort has returned")
		})
		return nil
	})

	if !errors.Is(inner, cause) || errors.Is(inner, ErrPages) || outer != nil {
		t.Errorf("the inner Guard = %v and the outer = %v, want only the cause, and nil", inner, outer)
	}
}
