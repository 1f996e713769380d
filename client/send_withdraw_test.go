package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptrace"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/producerid"
)

// withdrawLargeBatches makes c withdraw every batch of several deltas, and build only batches of one. False ends that.
func withdrawLargeBatches(c *Client, isOn bool) {
	c.sender.mu.Lock()
	defer c.sender.mu.Unlock()
	c.conn.uploads.mu.Lock()
	defer c.conn.uploads.mu.Unlock()

	c.sender.queue.reducedMaxBatchBytes = int64(boolToInt(isOn))
	c.conn.uploads.flappingUntil = time.Now().Add(time.Duration(boolToInt(isOn)) * flappingPeriod)
}

// failFirstAttempt sends a batch of three values, whose only attempt meets the fault. Its next step is a withdrawal.
func failFirstAttempt(t *testing.T, c *Client, w *fakeNetwork, injected fault) {
	rec := c.Recorder("n1", RecorderOptions{})
	rec.AddInt("before", 1)
	flush(t, c)

	w.setFaults(func(string, string) (next fault) {
		next, injected = injected, noFault
		return next
	})
	for i := range 3 {
		rec.AddInt(fmt.Sprint("m", i), 1)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_ = c.Flush(ctx) // it only starts the batch
	synctest.Wait()
	withdrawLargeBatches(c, true)
}

func TestWithdraw_CountsEachValueOnce(t *testing.T) {
	t.Parallel()
	f := func(name string, injected fault, prepare func(*Client, *fakeCluster), wantRows, wantEmptyBatches int, wantErr string) {
		synctest.Test(t, func(t *testing.T) {
			c, f, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
			f.admitEntry = func(e *dmtv1.Entry) string {
				if strings.Contains(name, "rejected") && e.GetMetric() == "m0" {
					return api.ReasonTooOld
				}
				return ""
			}
			failFirstAttempt(t, c, w, injected)
			f.mu.Lock()
			prepare(c, f)
			f.mu.Unlock()

			if err := c.Flush(t.Context()); !strings.Contains(fmt.Sprint(err), wantErr) {
				t.Errorf("%s: Flush = %v, want %q", name, err, wantErr)
			}
			rows := 0
			for i := range 3 {
				rows += int(f.valueCount(fmt.Sprint("m", i)))
			}
			if rows != wantRows || f.emptyBatches != wantEmptyBatches {
				t.Errorf("%s: %d values and %d empty batches, want %d and %d", name, rows, f.emptyBatches, wantRows, wantEmptyBatches)
			}
		})
	}
	nothing := func(*Client, *fakeCluster) {}

	f("request is lost", lostRequest, nothing, 3, 1, "<nil>")
	f("response is lost", lostResponse, nothing, 3, 0, "<nil>")
	f("response with a rejected entry is lost", lostResponse, nothing, 2, 0, "1 of 3 sketches")
	f("a copy has taken the number", lostRequest, func(c *Client, f *fakeCluster) {
		f.batches[c.sender.producer.id][2] = settledBatch{hash: [32]byte{1}}
	}, 0, 0, "may have been counted")
}

// If a restore has split the cluster, the other part may have such a batch, and a salvage would add its values again.
func TestWithdraw_SparesABatchThatMayHaveArrived(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		c.conn.transport.httpClient = tracingNetwork{w}
		failFirstAttempt(t, c, w, lostRequest)

		flush(t, c)
		if n := f.valueCount("m0"); n != 1 || f.emptyBatches > 0 {
			t.Errorf("after a whole request: %d values and %d empty batches, want 1 and 0", n, f.emptyBatches)
		}
	})

	synctest.Test(t, func(t *testing.T) {
		l := newSpoolFixture(t)
		first := l.start(t, Options{Logger: slog.New(slog.DiscardHandler)})
		failFirstAttempt(t, first, l.w, hungRequest)
		if err := clienthook.Of(first).Kill(); err != nil {
			t.Fatal(err)
		}

		l.w.setFaults(func(string, string) fault { return lostRequest })
		c := l.start(t, Options{Logger: slog.New(slog.DiscardHandler)})
		defer clienthook.Of(c).Kill()
		withdrawLargeBatches(c, true)
		l.w.setFaults(nil)

		synctest.Sleep(time.Minute)
		if n := l.f.valueCount("m0"); n != 1 || l.f.emptyBatches > 0 {
			t.Errorf("after a restart: %d values and %d empty batches, want 1 and 0", n, l.f.emptyBatches)
		}
	})
}

// tracingNetwork reports each request as written, as net/http does.
type tracingNetwork struct{ *fakeNetwork }

func (n tracingNetwork) Do(r *http.Request) (*http.Response, error) {
	if trace := httptrace.ContextClientTrace(r.Context()); trace != nil && trace.WroteRequest != nil {
		trace.WroteRequest(httptrace.WroteRequestInfo{})
	}
	return n.fakeNetwork.Do(r)
}

// lostProducerCluster rejects all batches of one producer, as a cluster does that has lost the earlier ones.
type lostProducerCluster struct {
	*fakeCluster
	lost [16]byte
}

func (c lostProducerCluster) Ingest(ctx context.Context, r *dmtv1.IngestRequest) (*dmtv1.IngestResponse, error) {
	if [16]byte(r.GetBatches()[0].GetProducer()) == c.lost {
		return nil, api.Error(connect.CodeFailedPrecondition, api.ErrorDetail{Reason: api.ReasonWindow}, "too far ahead")
	}
	return c.fakeCluster.Ingest(ctx, r)
}

func TestWithdraw_KeepsTheDerivedIDAfterARestore(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, f, w := newTestClient(t, Options{Logger: slog.New(slog.DiscardHandler)})
		failFirstAttempt(t, c, w, lostRequest)
		lost := c.sender.producer.id
		for _, host := range []string{"a:1", "b:1", "c:1"} {
			w.serve(host, lostProducerCluster{f, lost})
		}

		flush(t, c)
		if n := len(f.batches[producerid.Derive(lost, 2)]); n != 1 || len(f.rows) != 4 {
			t.Errorf("%d batches under the derived ID and %d rows, want 1 and 4", n, len(f.rows))
		}
	})
}

func TestWithdraw_SparesBatchesThatItCannotImprove(t *testing.T) {
	t.Parallel()
	f := func(name string, prepare func(*Client)) {
		synctest.Test(t, func(t *testing.T) {
			l := newSpoolFixture(t)
			c := l.start(t, Options{Logger: slog.New(slog.DiscardHandler)})
			defer clienthook.Of(c).Kill()
			failFirstAttempt(t, c, l.w, hungRequest)
			prepare(c)

			synctest.Sleep(time.Minute)
			if n := l.f.valueCount("m0"); n != 1 || l.f.emptyBatches > 0 && name != "unwritable spool" {
				t.Errorf("%s: %d values and %d empty batches, want 1 and 0", name, n, l.f.emptyBatches)
			}
		})
	}

	f("steady link", func(c *Client) {
		c.conn.uploads.mu.Lock()
		defer c.conn.uploads.mu.Unlock()
		c.conn.uploads.flappingUntil = time.Time{}
	})
	f("slightly too large", func(c *Client) {
		c.sender.mu.Lock()
		defer c.sender.mu.Unlock()
		c.sender.queue.reducedMaxBatchBytes = 60
	})
	f("unwritable spool", func(c *Client) {
		replaceDisk(c, false).set(c, true)
		c.Recorder("n1", RecorderOptions{}).AddInt("later", 1)
		if err := c.Sync(context.Background()); !errors.Is(err, errFull) {
			t.Errorf("Sync = %v, want %v", err, errFull)
		}
	})
}
