package load

import (
	"bufio"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Only the run that receives a rejection learns which rows it concerns. That run saves their values
// in a file of refused values, in the format of "dmt export". Loading that file completes the load
// without repeating any other row.

// refusedRows collects the rows of a claim that the cluster has rejected in this run.
type refusedRows struct {
	reasons map[string]bool
	// retryable has the positions among the claim's rows of those that the cluster may accept later.
	retryable []uint64
}

func (r *refusedRows) add(reason string, positions []uint64) {
	if len(positions) == 0 {
		return
	}

	if r.reasons == nil {
		r.reasons = make(map[string]bool)
	}
	r.reasons[reason] = true

	// The retention cutoff never moves back.
	if reason != api.ReasonTooOld {
		r.retryable = append(r.retryable, positions...)
	}
}

// isRefused reports whether the file holds refused values.
func (f *loadFile) isRefused() bool { return f.retryID != "" }

// refusedSerial returns the serial of the load that has saved them. The retry ID is a random text, a point and that serial.
func (f *loadFile) refusedSerial() int64 {
	_, digits, _ := strings.Cut(f.source, ".")
	serial, _ := strconv.ParseInt(digits, 10, 64) // 0 for an ID of 0.11.0, which has only the text
	return serial
}

// reportRefusedRows saves the values that can be loaded later, and prints the next step for each
// reason. It also does so after an interrupt, because no later run can identify these rows.
func (c *claimSender) reportRefusedRows(ctx context.Context) {
	f := c.file
	for _, reason := range slices.Sorted(maps.Keys(c.refused.reasons)) {
		c.printNote("%s: %s: %s", f.name, reason, explainRejection(reason))
	}
	if len(c.refused.retryable) == 0 {
		return
	}

	name, err := c.saveRefusedValues(context.WithoutCancel(ctx))
	if err != nil {
		c.printNote("%s: could not save the rejected values: %v", f.name, err)
		return
	}

	if strings.HasPrefix(name, "-") {
		name = "./" + name
	}
	c.printNote("%s: the rejected values that can be loaded later are in a new file. Once the cause is gone, run dmt load %s against "+
		"the same cluster. Repeating this command does not send them.", f.name, shell.Quote(name))
}

// explainRejection returns the cause of a rejection and its remedy.
func explainRejection(reason string) string {
	switch {
	case reason == api.ReasonTooOld:
		return "rows are older than the retention cutoff of the tiers or of their name, which a longer retention does not move back. " +
			"Only a new cluster accepts them, if it is started with --retention forever."
	case reason == api.ReasonTooNew:
		return fmt.Sprintf("rows are more than %s ahead of the cluster's clock. If the times were misread, "+
			"delete the values of this load and discard the rejected ones before you load the file with another --tz.",
			window.FormatDuration(window.MaxFuture))
	case strings.HasPrefix(reason, "max_"):
		return "the cluster has reached a limit, which --" + strings.ReplaceAll(reason, "_", "-") + " of dmt serve raises."
	}
	return "the cluster rejected rows."
}

// saveRefusedValues writes a new file of refused values, and returns its name.
func (c *claimSender) saveRefusedValues(ctx context.Context) (name string, _ error) {
	file, err := createRefusedFile(c.file.name)
	if err != nil {
		return "", err
	}

	w := &refusedWriter{
		out: bufio.NewWriter(file), base: c.tiers.Base(), retryID: fmt.Sprint(rand.Text(), ".", c.claim.GetSerial()),
		sketchByBucket: make(map[refusedBucket]*sketch.Sketch),
	}

	slices.Sort(c.refused.retryable)
	retryable, position := c.refused.retryable, uint64(0)
	err = c.each(ctx, func(r *row) error {
		position++
		if len(retryable) == 0 || retryable[0] != position-1 {
			return nil
		}
		retryable = retryable[1:]
		return w.add(c.file.metricOf(r), c.file.nodes[r.node].node, r)
	})
	if err := errors.Join(err, w.flush(), file.Close()); err != nil {
		return "", errors.Join(err, os.Remove(file.Name()))
	}
	return file.Name(), nil
}

// refusedSuffixPattern matches the end of the name of a file of refused values.
var refusedSuffixPattern = regexp.MustCompile(`\.refused(-\d+)?\.jsonl$`)

// createRefusedFile creates INPUT.refused.jsonl, or INPUT.refused-2.jsonl and so on: an existing file
// may not have been loaded yet. For a stream or a read-only directory, it creates a temporary file.
func createRefusedFile(input string) (*os.File, error) {
	if info, err := os.Stat(input); input != "-" && err == nil && info.Mode().IsRegular() {
		stem := refusedSuffixPattern.ReplaceAllString(input, "")
		name := stem + ".refused.jsonl"

		for n := 2; ; n++ {
			file, err := createFileOfRows(name, input)
			if err == nil {
				return file, nil
			}
			if !errors.Is(err, fs.ErrExist) {
				break
			}
			name = fmt.Sprintf("%s.refused-%d.jsonl", stem, n)
		}
	}
	return os.CreateTemp("", "dmt-*.refused.jsonl")
}

// maxPendingRefusedLines limits the buckets that a refusedWriter merges in memory. With more, an
// unsorted input would give a smaller file.
const maxPendingRefusedLines = 20_000

// refusedWriter writes a file of refused values. It merges the rows of a series and bucket into one line.
type refusedWriter struct {
	out     *bufio.Writer
	base    window.Width
	retryID string

	pending        []datafile.Row
	sketchByBucket map[refusedBucket]*sketch.Sketch
}

type refusedBucket struct {
	metric, node string
	start        int64
}

func (w *refusedWriter) add(metric, node string, r *row) error {
	if len(w.pending) == maxPendingRefusedLines {
		if err := w.flush(); err != nil {
			return err
		}
	}

	bucket, width := refusedBucket{metric: metric, node: node, start: w.base.Floor(r.unix)}, w.base
	if r.sketch != nil {
		bucket.start, width = r.unix, window.Width(r.width)
	}

	// A line of an export stays as it is.
	s := w.sketchByBucket[bucket]
	if s == nil || r.sketch != nil {
		s = new(sketch.Sketch)
		w.sketchByBucket[bucket] = s
		w.pending = append(w.pending, datafile.Row{Unix: bucket.start, Node: node, Exported: &datafile.Exported{Metric: metric, Width: width, Sketch: s}})
	}
	return r.addTo(s)
}

func (w *refusedWriter) flush() error {
	for _, r := range w.pending {
		r.Exported.RetryID = w.retryID
		line, err := datafile.AppendExported(w.out.AvailableBuffer(), &r, true)
		if err != nil {
			return err
		}
		_, _ = w.out.Write(line) // Flush reports write errors
	}

	w.pending = nil
	clear(w.sketchByBucket)
	return w.out.Flush()
}
