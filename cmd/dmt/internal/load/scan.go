package load

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/shell"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func (l *loader) previewAllFiles(ctx context.Context, tiers window.Tiers) error {
	for _, f := range l.files {
		if err := l.previewFile(ctx, f, tiers); err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
	}
	for _, f := range l.files {
		l.rowsRead += uint64(f.rowCount + f.zeroCountRows + f.invalidRowCount)
		l.invalidRowCount += uint64(f.invalidRowCount)
	}
	return nil
}

// previewFile scans a file and prints its detected format, its time range and the tiers that will store
// it. This lets the user notice a misread format or expired rows before anything is sent. If tiers
// is nil, retention is not reported.
func (l *loader) previewFile(ctx context.Context, f *loadFile, tiers window.Tiers) error {
	now, oldest, target := time.Now().Unix(), window.MinTime, ""
	if tiers != nil {
		oldest = max(tiers.MaxPast(now), l.retentionCutoff)
	}

	var err error
	if f.source.originalLines, err = f.OriginalLines(maxMarkedRows); err != nil {
		return err
	}
	form, warnings, err := l.scanFile(ctx, f, oldest)
	if err != nil {
		return err
	}
	if err := l.readCorrectedRows(ctx, f); err != nil {
		return err
	}

	defer func() {
		for _, text := range warnings {
			l.printNote("warning: %s: %s", f.name, text)
		}
	}()
	if f.earliestTime > f.latestTime {
		l.printNote("%s: %s; no rows", f.name, form)
		return nil
	}
	if tiers != nil {
		target = ", " + describeTargetTiers(tiers, max(f.earliestTime, oldest), f.latestTime, now)
		hasRule := cutoffOfRules(l.retentionRules, window.Metric(l.metric).Name(), now) > window.MinTime
		if hasRule || f.hasMetricPerRow && len(l.retentionRules) > 0 {
			target += `, unless "dmt retention rules" has a shorter age`
		}
	}
	l.printNote("%s: %s; %s to %s%s", f.name, form, l.args.Time(f.earliestTime), l.args.Time(f.latestTime), target)
	if f.expiredRowCount > 0 {
		l.printNote("%s: %d rows are older than the retention cutoff (%s) and will be rejected", f.name, f.expiredRowCount, l.args.Time(oldest))
	}
	return nil
}

// scanFile makes the first pass over a file. It reports invalid rows, computes the content hashes and
// the time range, and returns a description of the detected format.
func (l *loader) scanFile(ctx context.Context, f *loadFile, oldest int64) (form string, warnings []string, err error) {
	streams := l.streams
	if f.isOtherReading {
		streams = cli.Streams{Err: io.Discard} // the bar of the load is already shown
	}
	bar := cli.NewBar(streams, "checking", f.Size())
	rows, err := f.Rows(bar)
	if err != nil {
		return "", nil, err
	}
	defer func() {
		err = errors.Join(err, rows.Close())
		l.finishRejectsFile(f, err == nil)
	}()
	defer bar.Finish()
	f.earliestTime, f.latestTime = window.MaxTime, window.MinTime
	f.metricNames = make(map[string]bool)
	sum, keptNode := newContentHash(l.metric), ""
	lastLine := 0
	cached := cacheWriter{cache: &l.cache}
	for ctx.Err() == nil {
		r, err := rows.Read()
		switch refused, isRefused := errors.AsType[*datafile.RejectedRow](err); {
		case isRefused && f.isOtherReading:
			continue
		case isRefused:
			l.rejectRow(bar.Above(), f, refused)
			f.source.addInvalidLine(refused.Line)
			if l.args.judgeNew && !l.args.loadAgain {
				f.invalidRows.add(refused.Text, f.rowCount, sum)
			}
			continue
		case errors.Is(err, io.EOF):
			f.contentID = sum.id()
			f.cachedChunks = cached.finish()
			f.zeroCountRows = rows.ZeroCountRows()
			return rows.DescribeFormat() + keptNode, rows.Warnings(), nil
		case err != nil:
			return "", nil, err
		}
		f.source.addValidRow(r, r.Line != lastLine)
		lastLine = r.Line
		if err := l.fetchKnownNodes(ctx, r); err != nil {
			return "", nil, err
		}
		if r.Node = l.knownNodes.chooseNode(r); r.Node == r.NodeWithUnit && r.Node != "" && keptNode == "" {
			keptNode = fmt.Sprintf("; existing nodes such as %q keep their names", r.Node)
		}
		if f.rowCount > 0 && f.rowCount%blockRows == 0 {
			f.prefixHashes = append(f.prefixHashes, sum.id())
		}
		if f.rowCount > 0 && rows.Unterminated() {
			f.contentIDWithoutLastRow = sum.id()
		}
		f.rowCount++
		f.valueCount += r.ValueCount()
		// Rows of one bucket share a sketch. One that is too large would stop the load halfway.
		if r.Count > 0 && f.valueCount > sketch.MaxCount {
			return "", nil, fmt.Errorf("line %d: the counts add up to more than %d: check --count-column, or split the file",
				r.Line, uint64(sketch.MaxCount))
		}
		sum.add(r)
		f.rows.add(r)
		f.hasMetricPerRow = r.Metric != "" || r.Exported != nil
		if r.Exported != nil {
			f.metricNames[window.Metric(r.Exported.Metric).Name()] = true
		} else {
			cached.add(&r)
		}
		f.earliestTime, f.latestTime = min(f.earliestTime, r.Unix), max(f.latestTime, r.Unix)
		if r.Unix < oldest {
			f.expiredRowCount++
		}
	}
	return "", nil, ctx.Err()
}

// describeTargetTiers describes the tiers that will store values with times from first to last, and their retention.
// Each value goes to the finest tier that still retains its time. An empty range has expired.
func describeTargetTiers(tiers window.Tiers, first, last, now int64) string {
	finest, ok := tiers.Landing(last, now)
	if !ok || last < first {
		return "older than all retention"
	}

	text := fmt.Sprintf("stored in the %s tier", finest.Width)
	if coarsest, _ := tiers.Landing(max(first, tiers.MaxPast(now)), now); coarsest != finest {
		text = fmt.Sprintf("stored in the %s to %s tiers", finest.Width, coarsest.Width)
	}

	// A value outlives its first tier. It expires only with the widest, which has the longest retention.
	widest := tiers[len(tiers)-1]
	if finest.KeepNode != widest.KeepNode || finest.KeepFleet != widest.KeepFleet {
		text += ", later in wider buckets"
	}
	text += ", kept " + describeKeep(widest.KeepFleet)
	if widest.KeepNode != widest.KeepFleet {
		text += " (by node " + describeKeep(widest.KeepNode) + ")"
	}
	return text
}

// describeKeep describes a retention, which counts from the time of a value and not from that of the load.
func describeKeep(seconds int64) string {
	if seconds == 0 {
		return "forever"
	}
	return "until " + window.FormatKeep(seconds) + " old"
}

// rejectsFile is FILE.rejected.csv, which collects the invalid rows of an input file.
type rejectsFile struct {
	*datafile.RejectedWriter
	name string
	file *os.File
}

func createRejectsFile(f *loadFile) (*rejectsFile, error) {
	source, err := chooseSource(f)
	if err != nil {
		return nil, err
	}

	name := f.name + ".rejected.csv"
	file, err := createFileOfRows(name, f.name)
	if err != nil {
		return nil, err
	}
	return &rejectsFile{f.NewRejectedWriter(file, source), name, file}, nil
}

// createFileOfRows creates a file for rows of source. It fails if the name exists, even as a link, because that
// file may hold the user's corrections.
func createFileOfRows(name, source string) (*os.File, error) {
	// The new file may get another group than the source, and a link may lead into a private directory. So it is
	// private unless everyone may read the source.
	const readableByAll = 0o444
	mode := fs.FileMode(0o600)
	if info, err := os.Lstat(source); err == nil && info.Mode().IsRegular() && info.Mode()&readableByAll == readableByAll {
		mode |= readableByAll
	}
	return os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
}

// close flushes and closes the file of rejected rows. It removes the file if the caller did not
// finish it, or if a write failed.
func (r *rejectsFile) close(complete bool) error {
	err := errors.Join(r.Flush(), r.file.Close())
	if complete && err == nil {
		return nil
	}
	return errors.Join(err, os.Remove(r.name))
}

// rejectRow reports an invalid row and appends it to the rejects file.
func (l *loader) rejectRow(w io.Writer, f *loadFile, row *datafile.RejectedRow) {
	if f.invalidRowCount++; f.invalidRowCount == 1 && f.name != "-" && !l.args.dryRun {
		f.rejects, f.rejectsErr = createRejectsFile(f)
	}
	cli.ReportInvalidLine(w, f.invalidRowCount, "%s: %v", f.name, row)
	if f.rejects == nil {
		return
	}

	// A row that is rejected once more keeps its line in the original.
	saved := *row
	if len(f.source.originalLines) > 0 {
		saved.Line = f.source.originalLines[row.Line]
	}
	f.rejects.Add(&saved)
}

// finishRejectsFile closes the rejects file of f and prints how to load the corrected rows.
func (l *loader) finishRejectsFile(f *loadFile, complete bool) {
	err := f.rejectsErr
	if f.rejects != nil {
		err = f.rejects.close(complete)
	}
	switch {
	case !complete || f.rejects == nil && err == nil:
	case errors.Is(err, fs.ErrExist):
		l.printNote("%s.rejected.csv already exists and was left unchanged", f.name)
	case err != nil:
		l.printNote("could not save the skipped rows: %v", err)
	default:
		l.printNote("the skipped rows are in %s: correct them there and run dmt load %s against the same "+
			"cluster. Do not correct %s: a file that repeats loaded rows is refused.",
			f.rejects.name, l.argsToReloadRejectedRows(f), f.name)
	}
}

// argsToReloadRejectedRows returns the "dmt load" arguments for the rejects file of f. No format
// flags are needed, because the file's header comments describe its format.
func (l *loader) argsToReloadRejectedRows(f *loadFile) string {
	args := []string{f.rejects.name}
	if strings.HasPrefix(args[0], "-") {
		args[0] = "./" + args[0]
	}
	if l.metric != "" {
		args = append(args, "--metric", l.metric)
	}
	return shell.Join(args...)
}
