package rejection

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
)

func rejectPoint(p *Reporter, reason string) {
	p.Wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		RecordPoints(r.Context(), intake.RejectionSummary{Reason: reason, Count: 1, Metric: "checkout"})
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/?token=secret", nil))
}

func TestReporter_LimitsTheLogPerReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		counted := 0
		p := NewReporter(slog.New(slog.NewTextHandler(&log, nil)), func(Labels, uint64) { counted++ })
		for range 100 {
			rejectPoint(p, "too_old")
		}
		rejectPoint(p, "too_new")
		time.Sleep(logInterval)
		rejectPoint(p, "too_old")
		text := log.String()
		if counted != 102 || strings.Count(text, "metric=checkout") != 3 || !strings.HasSuffix(text, "suppressed=99\n") || strings.Contains(text, "secret") {
			t.Errorf("counted %d, want 102 and three lines without the query:\n%s", counted, text)
		}
	})
}

func TestReporter_BoundsTheReasons(t *testing.T) {
	counts := map[string]int{}
	p := NewReporter(slog.New(slog.DiscardHandler), func(l Labels, _ uint64) { counts[l.Reason]++ })
	rejectPoint(p, "Not a word")
	for i := range maxReasons + 5 {
		rejectPoint(p, fmt.Sprint("r", i))
	}
	rejectPoint(p, "r0")
	if len(counts) != maxReasons+1 || counts["other"] != 6 || counts["r0"] != 2 {
		t.Errorf("counts = %v, want %d reasons, r0 twice and 6 others", counts, maxReasons)
	}
}

func TestReporter_ListsALossUnlessTheProtocolRetries(t *testing.T) {
	f := func(protocol string, status int, wantLoss bool) {
		t.Helper()
		p := NewReporter(slog.New(slog.DiscardHandler), func(Labels, uint64) {})
		p.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			SetSource(r.Context(), Source{Protocol: protocol, Write: true})
			SetWritableNames(r.Context(), nil)
			MarkGenuine(r.Context())
			w.WriteHeader(status)
		})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))

		all, ofName := p.Table.Rows("", false), p.Table.Rows("lat", false)
		if len(all) != 1 || (all[0].GetEffect() == "loss") != wantLoss || (len(ofName) == 1) != wantLoss {
			t.Errorf("%s with status %d: rows = %v, and %v for a name, want a loss to be %v", protocol, status, all, ofName, wantLoss)
		}
	}

	f("otlp", http.StatusInternalServerError, true)
	f("otlp", http.StatusServiceUnavailable, false)
	f("remote_write", http.StatusInternalServerError, false)
	f("remote_write", http.StatusBadRequest, true)
}

func TestReporter_ListsNoLossForACancelledRequest(t *testing.T) {
	f := func(err error, status int, wantLoss bool) {
		t.Helper()
		p := NewReporter(slog.New(slog.DiscardHandler), func(Labels, uint64) {})
		p.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			SetSource(r.Context(), Source{Protocol: "api", Write: true})
			if err != nil {
				RecordError(r.Context(), err)
			}
			w.WriteHeader(status)
		})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))

		rows := p.Table.Rows("", false)
		if isLoss := len(rows) > 0 && rows[0].GetEffect() == "loss"; isLoss != wantLoss {
			t.Errorf("error %v with status %d: rows = %v, want a loss to be %v", err, status, rows, wantLoss)
		}
	}

	f(context.Canceled, 499, false)
	f(nil, 499, false)
	f(context.DeadlineExceeded, http.StatusOK, false) // gRPC has its status in a trailer
	f(errors.New("other"), http.StatusOK, true)
}
