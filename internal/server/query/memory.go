package query

import (
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
)

// While other queries wait for the memory of a response, its client has paceTimeout to read each
// paceBytes. A faster pace disconnects clients on slow links; a slower one lets them hold up the queue.
const (
	paceBytes   = 1 << 20
	paceTimeout = 3 * time.Second
)

// WithBudget returns middleware that gives each request of a read route an account in the budget, until
// its response is written. Handlers evaluate their queries in querymem.Run. The debug log has the cost of each.
func WithBudget(budget *querymem.Budget, log *slog.Logger) route.Middleware {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if route.FromContext(r.Context()).Permission == route.Read {
				ctx, account := budget.Open(r.Context())
				defer func() {
					log.LogAttrs(ctx, slog.LevelDebug, "read has ended",
						slog.String("path", r.URL.Path), slog.Int64("declared_bytes", account.PeakBytes()))
					account.Shrink(0)
				}()
				w, r = &pacedWriter{ResponseWriter: w, account: account}, r.WithContext(ctx)
			}
			next.ServeHTTP(w, r)
		})
	}
}

// pacedWriter aborts a response whose client reads too slowly while other queries wait for its memory.
type pacedWriter struct {
	http.ResponseWriter
	account      *querymem.Account
	writtenBytes int           // towards paceBytes
	blocked      time.Duration // time spent in writing them

	mu    sync.Mutex
	timer *time.Timer // nil between writes, when the handler may have returned
}

func (w *pacedWriter) Write(b []byte) (written int, err error) {
	for piece := range slices.Chunk(b, paceBytes) {
		n := 0
		w.watch(func() { n, err = w.ResponseWriter.Write(piece) })
		written += n
		if err != nil {
			break
		}
		if w.writtenBytes += n; w.writtenBytes >= paceBytes {
			w.writtenBytes, w.blocked = 0, 0
		}
	}
	return written, err
}

// Flush implements http.Flusher. If the client has disconnected, the next write fails.
func (w *pacedWriter) Flush() {
	w.watch(func() { _ = http.NewResponseController(w.ResponseWriter).Flush() })
}

// Unwrap lets http.ResponseController reach the underlying writer.
func (w *pacedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// watch calls write, and interrupts it if it is overdue.
func (w *pacedWriter) watch(write func()) {
	began := time.Now()
	w.mu.Lock()
	// A write that does not block is never overdue, whatever happened before.
	w.timer = time.AfterFunc(max(paceTimeout-w.blocked, paceTimeout/10), w.abortIfOthersWait)
	w.mu.Unlock()
	write()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.timer, w.blocked = nil, w.blocked+time.Since(began)
}

func (w *pacedWriter) abortIfOthersWait() {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch {
	case w.timer == nil:
	case w.account.DelaysOthers():
		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(time.Now()) // fails only on a closed connection
	default:
		w.timer.Reset(paceTimeout / 10)
	}
}
