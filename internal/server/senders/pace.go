package senders

import (
	"context"
	"net/http"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/base/progress"
	"github.com/distributed-median-tracker/dmt/internal/base/throttle"
)

const (
	// digestRate is the rate at which a digest is sent. At a higher one, the digests for two members queue up on a narrow
	// link, and delay its heartbeats until the leader changes. At a lower one, the largest digest takes more than 2 s.
	digestRate = progress.MinMemberRate / 3

	packetBytes = 1400
)

// pacedWriter sends a response packet by packet, once isPaced is set.
type pacedWriter struct {
	http.ResponseWriter
	ctx     context.Context
	isPaced bool
}

type pacedWriterKey struct{}

// WithPacing wraps the handler of the members' RPC, so that it can call Pace.
func WithPacing(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		paced := &pacedWriter{ResponseWriter: w, ctx: r.Context()}
		next.ServeHTTP(paced, r.WithContext(context.WithValue(r.Context(), pacedWriterKey{}, paced)))
	})
}

// Pace limits the response to a background refresh to a rate that leaves a narrow link usable.
func Pace(ctx context.Context) {
	if w, ok := ctx.Value(pacedWriterKey{}).(*pacedWriter); ok {
		w.isPaced = true
	}
}

func (w *pacedWriter) Write(b []byte) (written int, err error) {
	if !w.isPaced {
		return w.ResponseWriter.Write(b)
	}

	for packet := range slices.Chunk(b, packetBytes) {
		if written > 0 {
			if err := http.NewResponseController(w.ResponseWriter).Flush(); err != nil {
				return written, err
			}
			if !throttle.Sleep(w.ctx, digestRate.TimeFor(packetBytes)) {
				return written, w.ctx.Err()
			}
		}

		n, err := w.ResponseWriter.Write(packet)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *pacedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
