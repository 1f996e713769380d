package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/agent/statsd"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxLine is the maximum line length in bytes: the longest metric, and as much again for its
// values.
const maxLine = 2 * window.MaxMetricBytes

// Reasons for rejecting a line, in addition to those defined by packages statsd and intake.
var (
	errLongLine   = intake.NewRejection("too_long", fmt.Sprintf("longer than %d bytes", maxLine))
	errPlain      = intake.NewRejection("bad_line", "expected a metric and a number")
	errPlainValue = intake.NewRejection("bad_value", "not a finite decimal number")
	errPlainName  = intake.NewRejection("bad_name", "invalid metric name")
)

// lineIngester parses lines from any number of inputs and adds their values to one recorder.
type lineIngester struct {
	client   clienthook.Client
	recorder *client.Recorder

	mu          sync.Mutex // guards the fields below
	closed      bool
	intake      *intake.Intake
	line        statsd.Line // parse buffer, reused for each line
	lostWeigher intake.SampleWeigher
	badNames    badLineNames

	packetCount, lineCount uint64
}

// newLineIngester returns an ingester for a recorder of c, whose Options.MaxMetrics must be maxSeries.
func newLineIngester(c *client.Client, r *client.Recorder, maxSeries int, log *slog.Logger) *lineIngester {
	hook := clienthook.Of(c)
	return &lineIngester{client: hook, recorder: r, intake: newIntake(recorderTargets{hook, r}, maxSeries, log)}
}

// recorderTargets implements intake.Targets with the handles of a recorder, and the limit of its client.
type recorderTargets struct {
	client   clienthook.Client
	recorder *client.Recorder
}

func (t recorderTargets) Open(m window.Metric) (intake.Target, bool) {
	h, ok := t.client.HandleWithinLimit(t.recorder, m)
	if !ok {
		return nil, false
	}
	return h.(*client.Handle), true
}

func (t recorderTargets) Remembers(m window.Metric) bool { return t.client.RemembersMetric(m) }

// plainLabels replaces the StatsD tags in the cache key of a line from stdin. Such lines need their
// own keys, because the same name may mean a different metric in StatsD. Real tags cannot contain
// "|", so the keys never collide.
const plainLabels = "|plain"

func newIntake(targets intake.Targets, maxSeries int, log *slog.Logger) *intake.Intake {
	in := intake.New(targets, maxSeries, log)
	in.Describe = func(as intake.RawName, m window.Metric) string {
		if as.Labels == plainLabels {
			return string(m) // a line from stdin uses dmt's own metric syntax
		}
		return statsd.Describe(as.Name, as.Labels)
	}
	return in
}

// close makes the lineIngester ignore further input, such as that from an abandoned stdin reader.
func (k *lineIngester) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
}

// addPacket ingests the lines of one datagram. If the datagram was truncated, its last line is
// rejected.
func (k *lineIngester) addPacket(source, text string, truncated bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return
	}
	k.packetCount++
	for more := true; more; {
		var line string
		line, text, more = strings.Cut(text, "\n")
		line = strings.TrimSuffix(line, "\r")
		isCutOff := truncated && !more
		if line == "" && !isCutOff {
			continue
		}
		err := error(errLongLine)
		if len(line) <= maxLine && !isCutOff {
			err = k.addStatsDLine(line)
		}
		k.countLine(source, line, err, func() (string, uint64) { return k.describeStatsDLoss(line, err) })
	}
}

// countLine counts a line. If err is not nil, it counts and logs the line as rejected, and reports it to the cluster.
// describeLoss then returns the metric, which is empty if it is invalid, and the number of values. k.mu must be held.
func (k *lineIngester) countLine(source, line string, err error, describeLoss func() (metric string, values uint64)) {
	k.lineCount++
	if err == nil {
		return
	}
	k.intake.Reject(source, line, err)

	// The client reports the values that it has rejected itself.
	if _, ok := errors.AsType[*client.RefusedError](err); ok {
		return
	}

	metric, values := describeLoss()
	reason := api.ReasonTooManySeries
	if !errors.Is(err, intake.ErrTooManySeries) {
		reason = api.ReasonBadLine
		metric = k.badNames.admit(metric)
	}
	k.client.ReportLoss(k.recorder, metric, reason, values)
}

// addStatsDLine ingests the values of one StatsD line. k.mu must be held.
func (k *lineIngester) addStatsDLine(line string) error {
	l := &k.line
	if err := l.Parse(line); err != nil {
		return err
	}
	var s *intake.Series
	for _, v := range l.Values {
		if !v.Kind.HasQuantiles() {
			k.intake.Ignore(v.Kind.String())
			continue
		}
		if s == nil {
			var err error
			if s, err = k.intake.Series(intake.RawName{Name: l.Name, Labels: l.Tags}, l.Metric); err != nil {
				return err
			}
		}
		if err := s.Add(v.Number, v.Rate); err != nil {
			return err
		}
	}
	return nil
}

// describeStatsDLoss returns the metric and the number of values of the current line, which was rejected with cause. An
// invalid line counts as one value of its name. k.mu must be held.
func (k *lineIngester) describeStatsDLoss(line string, cause error) (metric string, values uint64) {
	if !errors.Is(cause, intake.ErrTooManySeries) {
		return statsd.MetricName(line), 1
	}

	for _, v := range k.line.Values {
		if v.Kind.HasQuantiles() {
			values += k.lostWeigher.Weight(v.Rate)
		}
	}
	m, _ := k.line.Metric() // it has just succeeded
	return string(m), values
}

// readLines ingests the lines of r until EOF. A line is "METRIC VALUE", or only a value if metric
// is set.
func (k *lineIngester) readLines(r io.Reader, metric string) error {
	err := cli.EachLine(cli.ClockCheckingReader(r, k.recorder), maxLine, func(line string, whole bool) {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.closed || whole && line == "" {
			return
		}

		err := error(errLongLine)
		if whole {
			err = k.addPlainLine(line, metric)
		}
		k.countLine("stdin", line, err, func() (string, uint64) { return metricOfPlainLine(line, metric), 1 })
	})
	if err != nil && !errors.Is(err, context.Canceled) { // cancellation is a normal shutdown
		return cli.Failuref("stdin: %w", err)
	}
	return nil
}

func (k *lineIngester) addPlainLine(line, metric string) error {
	metric, value, ok := splitPlainLine(line, metric)
	if !ok {
		return errPlain
	}
	v, err := sketch.ParseNumber(value)
	if err != nil {
		return errPlainValue
	}
	s, err := k.intake.Series(intake.RawName{Name: metric, Labels: plainLabels}, func() (window.Metric, error) {
		m, err := window.ParseMetric(metric)
		if err != nil {
			return "", errPlainName
		}
		return m, nil
	})
	if err != nil {
		return err
	}
	return s.Add(v, 1)
}

// splitPlainLine returns the metric and the value of a line from stdin. If fixedMetric is set, the line is only a value.
func splitPlainLine(line, fixedMetric string) (metric, value string, ok bool) {
	if fixedMetric != "" {
		return fixedMetric, line, true
	}

	// Split at the last space: label values may contain spaces, but a number cannot.
	i := strings.LastIndexAny(line, " \t")
	if i < 0 {
		return "", "", false
	}
	return strings.TrimSpace(line[:i]), line[i+1:], true
}

// metricOfPlainLine returns the metric of a rejected line from stdin. If that is invalid, it returns the name at the
// start of the line, or "" if there is none.
func metricOfPlainLine(line, fixedMetric string) string {
	text, _, _ := splitPlainLine(line, fixedMetric)
	if m, err := window.ParseMetric(text); err == nil {
		return string(m)
	}

	if end := strings.IndexAny(line, "{ \t"); end >= 0 {
		if m, err := window.ParseMetric(line[:end]); err == nil {
			return string(m)
		}
	}
	return ""
}

// reportKernelDrops tells the cluster of datagrams that the agent could not read. Each counts as one value.
func (k *lineIngester) reportKernelDrops(datagrams uint64) {
	k.client.ReportLoss(k.recorder, "", api.ReasonKernelDropped, datagrams)
}
