package ingest

import (
	"cmp"
	"context"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/assembly"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/remotewrite"
	"github.com/distributed-median-tracker/dmt/internal/stream"
	"github.com/distributed-median-tracker/dmt/window"
)

// The leader assembles classic histograms in memory. A request commits the scrapes that it
// completes before it is answered, like native histograms. A background loop commits those
// that had to wait.

// assembleEvery is the interval of the background loop. A longer one delays the scrapes that
// have waited; a shorter one makes smaller log entries.
const assembleEvery = time.Second

var errFutureSample = intake.NewRefusal("bad_time", "the time is in the future")

// commitRemoteWrite stores the native histograms of a request, and the classic ones that it completes.
func (in *Ingester) commitRemoteWrite(ctx context.Context, token string, points []intake.Point, report *remoteWriteReport) error {
	input := report.classic
	input.Samples = in.admitSamples(token, input.Samples, report.Report)
	stored, err := in.storedLayouts(ctx, in.assembler.Unknown(input))
	if err != nil {
		return err
	}
	b := in.assembler.Add(input, stored, time.Now())
	if err := in.commitAssembled(ctx, token, points, b, report); err != nil || !b.Backlog {
		return err
	}
	detail := api.ErrorDetail{Reason: api.ReasonOverload, RetryAfterMs: assembleEvery.Milliseconds()}
	return api.Error(connect.CodeUnavailable, detail, "too many scrapes of a classic histogram wait for their other series; send the request again")
}

// admitSamples refuses the samples that a token may not write, and those from the future,
// which would make all later samples of their histogram late. It reuses the slice.
func (in *Ingester) admitSamples(token string, samples []assembly.Sample, report *remotewrite.Report) []assembly.Sample {
	allowed := func(*assembly.Series) bool { return true }
	if token != "" {
		sender := in.callerByName(token)
		allowed = func(s *assembly.Series) bool {
			return sender != nil && sender.CheckWrite(string(s.Metric), s.Node) == nil
		}
	}
	newest := in.node.Now().Add(window.MaxFuture).UnixNano()
	return slices.DeleteFunc(samples, func(s assembly.Sample) bool {
		switch {
		case !allowed(s.Series):
			report.RefuseSample(&s, errOutOfScope)
		case s.At > newest:
			report.RefuseSample(&s, errFutureSample)
		default:
			return false
		}
		return true
	})
}

// storedLayouts returns the layouts of those streams that have a checkpoint.
func (in *Ingester) storedLayouts(ctx context.Context, keys []stream.Key) (map[stream.Key]stream.Layout, error) {
	layouts := make(map[stream.Key]stream.Layout)
	for chunk := range slices.Chunk(keys, checkpointsPerRead) {
		checkpoints, err := in.node.Store().Marks(ctx, chunk)
		if err != nil {
			return nil, err
		}
		for i, c := range checkpoints {
			if c != nil {
				layouts[chunk[i]] = stream.LayoutOf(c)
			}
		}
	}
	return layouts, nil
}

// commitAssembled commits a batch together with other points. The assembler keeps the batch
// for another attempt unless it is committed or can never be.
func (in *Ingester) commitAssembled(ctx context.Context, token string, points []intake.Point, b *assembly.Batch, report Report) error {
	retry := true // also after a panic
	defer func() { in.assembler.Finish(b, retry) }()
	in.metrics.ObserveAssembly(b.Events, b.SizeBytes)
	if len(b.Points) > 0 {
		// A stream may have points of both forms. At one time, the native one goes first.
		points = append(points, b.Points...)
		slices.SortStableFunc(points, func(a, b intake.Point) int { return cmp.Compare(a.At, b.At) })
	}
	err := in.commitPoints(ctx, token, points, b.Heard, report)
	retry = err != nil && connect.CodeOf(err) != connect.CodeInvalidArgument
	return err
}

// assembleClassic commits the scrapes that become due while this member leads, until ctx ends.
func (in *Ingester) assembleClassic(ctx context.Context) {
	var logLimit logLimiter
	for tick := time.Tick(assembleEvery); ; {
		select {
		case <-tick:
		case <-ctx.Done():
			return
		}
		if !in.node.IsLeader() {
			in.assembler.Reset()
			in.metrics.ObserveAssembly([assembly.Events]uint64{}, 0)
			continue
		}
		if err := in.commitDue(ctx, &logLimit); err != nil && ctx.Err() == nil && logLimit.allow("failed", time.Minute) {
			in.errs.Log.Info("classic histograms not committed, will retry", "error", err)
		}
	}
}

// commitDue commits batches until no scrape is due. No sender waits for their refusals, so
// those are logged. A later scrape that is refused for the same reason fails its request.
func (in *Ingester) commitDue(ctx context.Context, logLimit *logLimiter) error {
	for {
		b, report := in.assembler.Due(time.Now()), &remoteWriteReport{Report: new(remotewrite.Report)}
		if err := in.commitAssembled(ctx, "", nil, b, report); err != nil || len(b.Points) == 0 {
			return err
		}
		in.metrics.ObserveRemoteWrite(report.Report)
		if report.Refused > 0 && logLimit.allow("refused", time.Minute) {
			in.errs.Log.Warn("classic histograms refused", "detail", report.Text())
		}
	}
}
