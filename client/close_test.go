package client

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
)

// With a cancelled context, Close cannot send. The loss must reach the default logger.
func TestClose_LogsLossWithCancelledContext(t *testing.T) {
	var out strings.Builder
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&out, nil)))
	defer slog.SetDefault(before)
	synctest.Test(t, func(t *testing.T) {
		// Close starts to send before it looks at the context, and a quick response could arrive in between.
		c, _, w := newTestClient(t, Options{})
		w.setFaults(func(string, string) fault { return hungRequest })
		h := c.Recorder("n", RecorderOptions{}).Metric("m")
		for range 300 {
			h.AddInt(1)
		}
		ctx, stop := context.WithCancel(t.Context())
		stop()
		var unsent *UnsentError
		if err := c.Close(ctx); !errors.As(err, &unsent) || unsent.Values != 300 {
			t.Errorf("Close = %v, want 300 values not acknowledged", err)
		}
		h.AddInt(1)
		h.AddInt(1)
	})
	for _, want := range []string{`msg="values lost" reason=closed values=300 first_metric=m first_node=n`, "context canceled", "added after Close"} {
		if n := strings.Count(out.String(), want); n != 1 {
			t.Errorf("%q is logged %d times, want once:\n%s", want, n, out.String())
		}
	}
}

func TestClose_TimesOutWithoutDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		w.setFaults(func(string, string) fault { return hungRequest })
		rec, other := c.Recorder("n", RecorderOptions{}), c.Recorder("o", RecorderOptions{})
		rec.AddInt("m", 1)
		other.AddInt("m", 1)
		f := func(name string, end func(context.Context) error) {
			t.Helper()
			began := time.Now()
			if err := end(context.Background()); !errors.As(err, new(*UnsentError)) || time.Since(began) != defaultCloseTimeout {
				t.Errorf("%s without a cluster = %v after %v, want an UnsentError after %v", name, err, time.Since(began), defaultCloseTimeout)
			}
		}
		f("Recorder.Close", rec.Close)
		f("Client.Close", c.Close)
	})
}

func TestClose_EveryMethodReturnsErrClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		rec := c.Recorder("n", RecorderOptions{})
		h, tracker := rec.Metric("m"), c.MedianTracker("m")
		h.AddInt(1)
		mustClose(t, c)
		ctx := t.Context()
		_, query := c.Query(ctx, window.Query{Metric: "m"})
		_, median := tracker.Median(ctx)
		for name, err := range map[string]error{
			"Client.Flush": c.Flush(ctx), "Client.Sync": c.Sync(ctx), "Client.Close": c.Close(ctx), "Client.Query": query,
			"Recorder.Add": rec.Add("m", 1), "Recorder.AddAt": rec.AddAt("m", time.Now(), 1), "Recorder.Adds": rec.Adds("m", []float64{1}),
			"Recorder.Flush": rec.Flush(ctx), "Recorder.Close": rec.Close(ctx), "Handle.Add": h.Add(1), "Handle.AddN": h.AddN(1, 2),
			"MedianTracker.AddFloat": tracker.AddFloat("n", 1), "MedianTracker.Median": median, "MedianTracker.Close": tracker.Close(),
		} {
			if !errors.Is(err, ErrClosed) {
				t.Errorf("%s after Close = %v, want ErrClosed", name, err)
			}
		}
	})
}

func TestUnsentError_CountsOnlyBatchesWithValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		rec := c.Recorder("n", RecorderOptions{})
		rec.AddInt("m", 1)
		flush(t, c)

		w.setFaults(func(string, string) fault { return hungRequest })
		_ = rec.Add("m", math.NaN())
		time.Sleep(time.Minute) // the loss report leaves in an empty batch
		rec.AddInt("m", 1)

		f := func(name string, wait func(context.Context) error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := wait(ctx)
			if unsent, _ := errors.AsType[*UnsentError](err); unsent == nil || unsent.Batches != 1 {
				t.Errorf("%s = %v, want 1 batch in flight", name, err)
			}
		}
		f("Flush", c.Flush)
		f("Close", c.Close)
	})
}
