package load

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"path"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// maxListedLines bounds the invalid lines that the ledger keeps of a file, and the corrected rows.
const maxListedLines = 1000

// loadFile is an input file with the results of its scan.
type loadFile struct {
	*datafile.File
	rowNames
	name string
	rows cachedRows

	rowCount      int
	valueCount    uint64 // number of values in the valid rows
	zeroCountRows int    // rows with the count 0, which rowCount excludes
	content       contentID
	// the hash of all rows except the last; set only if that has no newline, and so may be incomplete
	cutContent  []byte
	cutLineHash uint64 // of that last line

	earliestTime, latestTime int64
	span                     window.Span // of the rows that the cluster's retention and clock admit
	rowsByNode               []nodeRows  // those rows
	expiredRowCount          int         // number of rows older than the retention cutoff
	hasSeconds               bool        // some row is not at a whole minute
	mixed                    error       // see datafile.MixedError

	// source identifies the first valid row, or that of the original for a file of rejected rows. For refused values, it
	// is their retry ID.
	source string
	// originalLines maps the lines of a file of rejected rows to those of its original. It is empty above maxListedLines.
	originalLines              map[int]int
	hasOriginalLines           bool // it has those of all valid rows
	firstLineHash, lineHashSum uint64

	invalidRowCount int
	invalidLines    []uint32       // as in dmtv1.LoadedFile
	invalidRows     invalidRowList // only with --judge-new-rows
	rejects         *rejectsFile
	rejectsErr      error // error from creating the file of rejected rows

	sent       sendResult
	wasAdopted bool // this run has found a load of 0.11.0
}

func (l *loader) previewAllFiles(ctx context.Context) error {
	for _, f := range l.files {
		if err := l.previewFile(ctx, f); err != nil {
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
// it. This lets the user notice a misread format or expired rows before anything is sent.
func (l *loader) previewFile(ctx context.Context, f *loadFile) (err error) {
	if f.originalLines, err = f.OriginalLines(maxListedLines); err != nil {
		return err
	}
	if f.source, err = findSource(f); err != nil {
		return err
	}
	form, warnings, err := l.scanFile(ctx, f)
	if err != nil {
		return err
	}

	defer func() {
		for _, text := range warnings {
			l.printNote("warning: %s: %s", f.name, text)
		}
	}()
	if f.rowCount == 0 {
		l.printNote("%s: %s; no rows", f.name, form)
		return nil
	}

	now, oldest, target := time.Now().Unix(), l.admitted.From, ""
	if l.client != nil {
		target = ", " + describeTargetTiers(l.tiers, max(f.earliestTime, oldest), f.latestTime, now)
		hasRule := cutoffOfRules(l.retentionRules, window.Metric(l.metric).Name(), now) > window.MinTime
		if hasRule || f.metrics[0] != "" && len(l.retentionRules) > 0 {
			target += `, unless "dmt retention rules" has a shorter age`
		}
	}
	l.printNote("%s: %s; %s to %s%s", f.name, form, l.args.Time(f.earliestTime), l.args.Time(f.latestTime), target)
	if f.expiredRowCount > 0 {
		l.printNote("%s: %d rows are older than the retention cutoff (%s) and will be rejected", f.name, f.expiredRowCount, l.args.Time(oldest))
	}
	return nil
}

// cutoffOfRules returns a time from which no matching rule has removed values of a name.
func cutoffOfRules(rules []client.RetentionRule, name string, now int64) int64 {
	cutoff := window.MinTime
	for _, rule := range rules {
		age, err := window.ParseDuration(rule.MaxAge) // fails for "forever"
		if matches, _ := path.Match(rule.Pattern, name); matches && err == nil {
			cutoff = max(cutoff, now-int64(age/time.Second))
		}
	}
	return cutoff
}

// findSource returns the source of a file, which its labels do not change.
func findSource(f *loadFile) (_ string, err error) {
	if source := f.RecordedSource(); source != "" {
		return source, nil
	}

	rows, err := f.Rows(io.Discard)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()

	// Without a valid row, the text of the last invalid one serves. The scan reports any other error.
	var first datafile.Row
	for {
		r, err := rows.Read()
		rejected, isRejected := errors.AsType[*datafile.RejectedRow](err)
		if isRejected {
			first.Node = rejected.Text
			continue
		}
		if err == nil && r.Exported != nil && r.Exported.RetryID != "" {
			return r.Exported.RetryID, nil
		}
		if err == nil {
			first = r
			first.Metric = ""
		}
		break
	}

	var names rowNames
	content := newContentHash(&names, "")
	content.add(new(names.convert(&first)))
	return fmt.Sprintf("%x", content.id()), nil
}

// scanFile parses a file, and reports its invalid rows. It returns a description of the detected format.
func (l *loader) scanFile(ctx context.Context, f *loadFile) (form string, warnings []string, err error) {
	bar := cli.NewBar(l.streams, "checking", f.Size())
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
	s := fileScan{loadFile: f, loader: l, hash: newContentHash(&f.rowNames, l.metric)}
	f.rows.parse = l.parseAgain(f)

	// Another program may have cut the stream within a line, and the next load gets all of it.
	skipsCutLine, hasCutLine := l.args.onlyNew && f.name == "-", false

	for ctx.Err() == nil {
		r, err := rows.Read()
		rejected, isRejected := errors.AsType[*datafile.RejectedRow](err)
		mixed, isMixed := errors.AsType[*datafile.MixedError](err)
		if isMixed {
			f.mixed = mixed
		}

		switch {
		case skipsCutLine && (isRejected || err == nil) && rows.Unterminated():
			hasCutLine = true
		case isRejected:
			l.rejectRow(bar.Above(), f, rejected)
			s.addInvalid(rejected)
		case isMixed || errors.Is(err, io.EOF):
			f.rows.finish()
			f.content = s.hash.id()
			f.zeroCountRows = rows.ZeroCountRows()
			warnings = rows.Warnings()
			if hasCutLine {
				warnings = append(warnings, "the last line has no newline, so --only-new leaves it out")
			}
			return rows.DescribeFormat() + s.keptNode, warnings, nil
		case err != nil:
			return "", nil, err
		default:
			if err := s.addValid(ctx, &r, rows); err != nil {
				return "", nil, err
			}
		}
	}
	return "", nil, ctx.Err()
}

// convertLine converts the row that was just read, with the hash of its line. The lines of two columns differ.
func (f *loadFile) convertLine(parsed *datafile.Row, rows *datafile.Reader) row {
	r := f.convert(parsed)
	r.lineHash = xxhash.Sum64String(rows.Text()) ^ uint64(f.ValueColumn())
	return r
}

// parseAgain returns the valid rows of a file that has been scanned.
func (l *loader) parseAgain(f *loadFile) iter.Seq2[*row, error] {
	return func(yield func(*row, error) bool) {
		rows, err := f.Rows(io.Discard)
		if err != nil {
			yield(nil, err)
			return
		}
		defer func() { _ = rows.Close() }() // the sums of the chunks vouch for the rows

		for {
			parsed, err := rows.Read()
			if _, isRejected := errors.AsType[*datafile.RejectedRow](err); isRejected {
				continue
			}
			if errors.Is(err, io.EOF) {
				return
			}
			if err != nil {
				yield(nil, err)
				return
			}

			parsed.Node = l.knownNodes.chooseNode(&parsed)
			if !yield(new(f.convertLine(&parsed, rows)), nil) {
				return
			}
		}
	}
}

// fileScan collects the results of a scan.
type fileScan struct {
	*loadFile
	loader *loader
	hash   *contentHash

	keptNode string
}

func (s *fileScan) addInvalid(rejected *datafile.RejectedRow) {
	if len(s.invalidLines) < maxListedLines {
		s.invalidLines = append(s.invalidLines, uint32(rejected.Line))
	} else {
		s.invalidLines[maxListedLines-1] = 0
	}

	if s.loader.args.judgeNew {
		s.invalidRows.add(rejected.Text, s.rowCount, s.hash)
	}
}

func (s *fileScan) addValid(ctx context.Context, parsed *datafile.Row, rows *datafile.Reader) error {
	l := s.loader
	if parsed.NodeWithUnit != "" {
		if err := l.fetchKnownNodes(ctx, parsed); err != nil {
			return err
		}
		parsed.Node = l.knownNodes.chooseNode(parsed)
		if parsed.Node == parsed.NodeWithUnit && s.keptNode == "" {
			s.keptNode = fmt.Sprintf("; existing nodes such as %q keep their names", parsed.Node)
		}
	}

	if s.originalLines != nil {
		s.hasOriginalLines = (s.hasOriginalLines || s.rowCount == 0) && s.originalLines[parsed.Line] > 0
	}
	if e := parsed.Exported; e != nil && s.rowCount > 0 && e.RetryID != s.retryID {
		return fmt.Errorf("line %d: refused values are joined with other lines: load each file that dmt load has saved on its own", parsed.Line)
	}

	r := s.convertLine(parsed, rows)
	s.firstLineHash = cmp.Or(s.firstLineHash, r.lineHash)
	s.lineHashSum += r.lineHash
	if s.rowCount > 0 && rows.Unterminated() {
		s.cutContent, s.cutLineHash = new(s.hash.id())[:], r.lineHash
	}

	s.hash.add(&r)
	s.rows.add(&r)
	s.rowCount++
	s.valueCount += r.count

	// Rows of one bucket share a sketch. One that is too large would stop the load halfway.
	if parsed.Count > 0 && s.valueCount > sketch.MaxCount {
		return fmt.Errorf("line %d: the counts add up to more than %d: check --count-column, or split the file", r.line, uint64(sketch.MaxCount))
	}

	s.earliestTime, s.latestTime = min(s.earliestTime, r.unix), max(s.latestTime, r.unix)
	s.hasSeconds = s.hasSeconds || r.unix%60 != 0
	if r.node == len(s.rowsByNode) {
		s.rowsByNode = append(s.rowsByNode, nodeRows{})
	}

	switch {
	case l.admitted.Contains(r.unix):
		s.rowsByNode[r.node].add(&r)
		s.span = spanset.Enclosing(s.span, r.span())
	case r.unix < l.admitted.From:
		s.expiredRowCount++
	}
	return nil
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
