package load

import (
	"bufio"
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"regexp"
	"slices"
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

// refusedRows collects the rows of a file that the cluster rejected in this run.
type refusedRows struct {
	reasons map[string]bool
	// isRetryable[i] is true if the cluster rejected row i+1 and may accept it later. It is nil if
	// there is no such row.
	isRetryable []bool
}

// add records rejected rows. Their positions count from the row after the first skipped ones.
func (r *refusedRows) add(f *loadFile, reason string, skipped int, positions []uint64) {
	if len(positions) == 0 {
		return
	}

	if r.reasons == nil {
		r.reasons = make(map[string]bool)
	}
	r.reasons[reason] = true

	// The retention cutoff never moves back.
	if reason == api.ReasonTooOld {
		return
	}
	if r.isRetryable == nil {
		r.isRetryable = make([]bool, f.rowCount)
	}
	for _, p := range positions {
		r.isRetryable[skipped+int(p)] = true
	}
}

// reportRefusedRows saves the values that can be loaded later, and prints the next step for each
// reason. It also does so after an interrupt, because no later run can identify these rows.
func (l *loader) reportRefusedRows(f *loadFile, base window.Width, say func(string, ...any)) {
	for _, reason := range slices.Sorted(maps.Keys(f.refused.reasons)) {
		say("%s: %s: %s", f.name, reason, explainRejection(reason))
	}
	if f.refused.isRetryable == nil {
		return
	}

	name, err := l.saveRefusedValues(f, base)
	if err != nil {
		say("%s: could not save the rejected values: %v", f.name, err)
		return
	}

	if strings.HasPrefix(name, "-") {
		name = "./" + name
	}
	say("%s: the rejected values that can be loaded later are in a new file. Once the cause is gone, run dmt load %s against "+
		"the same cluster. Repeating this command does not send them, and --again counts the other rows twice.", f.name, shell.Quote(name))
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
func (l *loader) saveRefusedValues(f *loadFile, base window.Width) (name string, err error) {
	rows, err := l.openRowStream(f, noBar)
	if err != nil {
		return "", err
	}
	defer func() { _ = rows.Close() }() // the file was only read

	file, err := createRefusedFile(f.name)
	if err != nil {
		return "", err
	}

	w := &refusedWriter{out: bufio.NewWriter(file), metric: l.metric, base: base, retryID: rand.Text()}
	if err := errors.Join(w.copyRows(f, rows), file.Close()); err != nil {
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
	metric  string
	base    window.Width
	retryID string

	pending        []datafile.Row
	sketchByBucket map[refusedBucket]*sketch.Sketch
}

type refusedBucket struct {
	metric, node string
	start        int64
}

// copyRows writes the retryable rows of f.
func (w *refusedWriter) copyRows(f *loadFile, rows *rowStream) error {
	w.sketchByBucket = make(map[refusedBucket]*sketch.Sketch)
	for _, isRetryable := range f.refused.isRetryable {
		r, err := rows.next()
		if err != nil {
			return err
		}
		if isRetryable {
			w.add(r)
		}

		if len(w.pending) < maxPendingRefusedLines {
			continue
		}
		if err := w.flush(); err != nil {
			return err
		}
	}

	if err := rows.checkUnchanged(f.contentID); err != nil {
		return err
	}
	return w.flush()
}

func (w *refusedWriter) add(r datafile.Row) {
	if r.Exported != nil {
		w.pending = append(w.pending, r)
		return
	}

	bucket := refusedBucket{metric: cmp.Or(r.Metric, w.metric), node: r.Node, start: w.base.Floor(r.Unix)}
	s := w.sketchByBucket[bucket]
	if s == nil {
		s = new(sketch.Sketch)
		w.sketchByBucket[bucket] = s

		exported := &datafile.Exported{Metric: bucket.metric, Width: w.base, Sketch: s}
		w.pending = append(w.pending, datafile.Row{Unix: bucket.start, Node: r.Node, Exported: exported})
	}
	addRowToSketch(s, r)
}

func (w *refusedWriter) flush() error {
	for _, r := range w.pending {
		r.Exported.RetryID = w.retryID
		line, err := datafile.AppendExported(w.out.AvailableBuffer(), &r)
		if err != nil {
			return err
		}
		_, _ = w.out.Write(line) // Flush reports write errors
	}

	w.pending = nil
	clear(w.sketchByBucket)
	return w.out.Flush()
}
