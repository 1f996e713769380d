package cli

import (
	"context"
	"sync/atomic"

	"github.com/distributed-median-tracker/dmt/client"
)

// Sender is a client that lets a command fail fast on an authorisation error. A plain client keeps
// denied values and retries them forever.
type Sender struct {
	*client.Client
	reloadsTokenFile bool // the token may change while the client runs
	onDenied         atomic.Pointer[func(error)]
}

// NewSender returns a Sender for the cluster at addrs. The Sender installs its own callback for
// authorisation errors, so o.OnDenied is ignored.
func NewSender(addrs []string, o client.Options) (s *Sender, err error) {
	s = &Sender{reloadsTokenFile: o.TokenFile != ""}
	o.OnDenied = func(err error) {
		if f := s.onDenied.Load(); f != nil {
			(*f)(err)
		}
	}
	if s.Client, err = client.New(addrs, o); err != nil {
		return nil, err
	}
	return s, nil
}

// UntilDenied returns a context that is cancelled by the next authorisation error. That error
// becomes the context's cause. Only one such context can be active per Sender.
//
// There is one exception: a token from a file that has worked before may be in the middle of a
// rotation. The context then stays alive, and the optional callback onWait receives the error.
func (s *Sender) UntilDenied(ctx context.Context, onWait func(error)) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	s.onDenied.Store(new(func(err error) {
		if !s.reloadsTokenFile || s.Stats().AckedValues == 0 {
			cancel(err)
		} else if onWait != nil {
			onWait(err)
		}
	}))
	return ctx, func() { cancel(nil) }
}
