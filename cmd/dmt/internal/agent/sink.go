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
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/intake"
	"github.com/distributed-median-tracker/dmt/internal/statsd"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxLine bounds a line. It leaves as much room for values as the longest metric takes.
const maxLine = 2 * window.MaxMetricBytes

// Why an agent refuses lines, besides what packages statsd and intake find.
var (
	errLongLine   = intake.NewRefusal("too_long", fmt.Sprintf("longer than %d bytes", maxLine))
	errPlain      = intake.NewRefusal("bad_line", "not a metric and a number")
	errPlainValue = intake.NewRefusal("bad_value", "not a finite decimal number")
	errPlainName  = intake.NewRefusal("bad_name", "not a metric")
)

// sink counts lines from any number of inputs into one recorder.
type sink struct {
	mu     sync.Mutex // guards what follows
	closed bool
	intake *intake.Intake
	line   statsd.Line // reused

	packets, lines uint64
}

func newSink(r *client.Recorder, maxSeries int, log *slog.Logger) *sink {
	open := func(m window.Metric) intake.Target { return r.Metric(string(m)) }
	return &sink{intake: newIntake(open, maxSeries, log)}
}

// plainLabels marks the spelling of a line of stdin, where a name may mean another metric than
// in StatsD. The tags of a StatsD line cannot contain a bar.
const plainLabels = "|plain"

func newIntake(open func(window.Metric) intake.Target, maxSeries int, log *slog.Logger) *intake.Intake {
	in := intake.New(open, maxSeries, log)
	in.Describe = func(as intake.Spelling, m window.Metric) string {
		if as.Labels == plainLabels {
			return string(m) // nothing is mapped
		}
		return statsd.Describe(as.Name, as.Labels)
	}
	return in
}

// close makes the sink ignore an input that was left behind.
func (k *sink) close() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.closed = true
}

// packet counts the lines of one datagram. If it was cut, its last line is refused.
func (k *sink) packet(source, text string, cut bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.closed {
		return
	}
	k.packets++
	for more := true; more; {
		var line string
		line, text, more = strings.Cut(text, "\n")
		line = strings.TrimSuffix(line, "\r")
		broken := cut && !more
		if line == "" && !broken {
			continue
		}
		err := error(errLongLine)
		if len(line) <= maxLine && !broken {
			err = k.statsd(line)
		}
		k.count(source, line, err)
	}
}

// count counts a line, and its error if it has one. k.mu is held, as in all that follows.
func (k *sink) count(source, line string, err error) {
	k.lines++
	if err != nil {
		k.intake.Refuse(source, line, err)
	}
}

// statsd counts the values of one line of StatsD.
func (k *sink) statsd(line string) error {
	l := &k.line
	if err := l.Parse(line); err != nil {
		return err
	}
	var s *intake.Series
	for _, v := range l.Values {
		if !v.Kind.Measured() {
			k.intake.Ignore(v.Kind.String())
			continue
		}
		if s == nil {
			var err error
			if s, err = k.intake.Series(intake.Spelling{Name: l.Name, Labels: l.Tags}, l.Metric); err != nil {
				return err
			}
		}
		if err := s.Add(v.Number, v.Rate); err != nil {
			return err
		}
	}
	return nil
}

// readLines counts the lines of r until its end: "METRIC VALUE", or only values
// where the metric is given.
func (k *sink) readLines(r io.Reader, metric string) error {
	err := cli.EachLine(r, maxLine, func(line string, whole bool) {
		k.mu.Lock()
		defer k.mu.Unlock()
		switch {
		case k.closed:
		case !whole:
			k.count("stdin", line, errLongLine)
		case line != "":
			k.count("stdin", line, k.plain(line, metric))
		}
	})
	if err != nil && !errors.Is(err, context.Canceled) { // else we were asked to stop
		return cli.Failuref("stdin: %w", err)
	}
	return nil
}

func (k *sink) plain(line, metric string) error {
	value := line
	if metric == "" {
		// Label values may hold blanks, a number may not.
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
	s, err := k.intake.Series(intake.Spelling{Name: metric, Labels: plainLabels}, func() (window.Metric, error) {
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
