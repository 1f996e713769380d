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
		k.countLine(source, line, err)
	}
}

// countLine counts a line, and records it as rejected if err is not nil. k.mu must be held.
func (k *lineIngester) countLine(source, line string, err error) {
	k.lineCount++
	if err != nil {
		k.intake.Reject(source, line, err)
	}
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
				k.reportStatsDLoss(err)
				return err
			}
		}
		if err := s.Add(v.Number, v.Rate); err != nil {
			return err
		}
	}
	return nil
}

// reportStatsDLoss tells the cluster of the current line if it is valid, and was rejected only because of
// --max-series. k.mu must be held.
func (k *lineIngester) reportStatsDLoss(cause error) {
	if !errors.Is(cause, intake.ErrTooManySeries) {
		return
	}

	var values uint64
	for _, v := range k.line.Values {
		if v.Kind.HasQuantiles() {
			values += k.lostWeigher.Weight(v.Rate)
		}
	}
	metric, _ := k.line.Metric() // it has just succeeded
	k.client.ReportLoss(k.recorder, string(metric), intake.ErrTooManySeries.Reason, values)
}

// readLines ingests the lines of r until EOF. A line is "METRIC VALUE", or only a value if metric
// is set.
func (k *lineIngester) readLines(r io.Reader, metric string) error {
	err := cli.EachLine(cli.ClockCheckingReader(r, k.recorder), maxLine, func(line string, whole bool) {
		k.mu.Lock()
		defer k.mu.Unlock()
		switch {
		case k.closed:
		case !whole:
			k.countLine("stdin", line, errLongLine)
		case line != "":
			k.countLine("stdin", line, k.addPlainLine(line, metric))
		}
	})
	if err != nil && !errors.Is(err, context.Canceled) { // cancellation is a normal shutdown
		return cli.Failuref("stdin: %w", err)
	}
	return nil
}

func (k *lineIngester) addPlainLine(line, metric string) error {
	value := line
	if metric == "" {
		// Split at the last space: label values may contain spaces, but a number cannot.
		i := strings.LastIndexAny(line, " \t")
		if i < 0 {
			return errPlain
		}
		metric, value = strings.TrimSpace(line[:i]), line[i+1:]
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
	if errors.Is(err, intake.ErrTooManySeries) {
		k.client.ReportLoss(k.recorder, metric, intake.ErrTooManySeries.Reason, 1)
	}
	if err != nil {
		return err
	}
	return s.Add(v, 1)
}
