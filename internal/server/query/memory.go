package query

import (
	"log/slog"
	"net/http"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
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
				r = r.WithContext(ctx)
			}
			next.ServeHTTP(w, r)
		})
	}
}
