package load

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/datafile"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	"github.com/distributed-median-tracker/dmt/window"
)

// Corrected rows are too few for the comparison, and may arrive in any order: in several rounds of FILE.rejected.csv,
// in the rejected rows of that file, or in a corrected original. They are therefore identified by their source and
// their line in it. The source is the hash of the original's first valid row, which a corrected original has too.
// These markers (see resume.go) are derived from the metric's name and the source:
//
//	savedID              the original has been loaded; versionID does the same for its content
//	trailingID, line     that line is invalid, and follows the last valid row
//	replacedID           the markers of the lines may not tell which corrected rows are stored
//	correctedID          some corrected rows have been sent
//	claimedID, line      a correction of that line is about to be sent
//	sentID, line, row    this correction of that line has been sent
//
// Rejected files of 0.10 have lines but no source, so only the last marker applies to them.
const (
	savedID     = "source saved"
	versionID   = "source version"
	trailingID  = "source trailing"
	replacedID  = "source replaced"
	correctedID = "source corrected"
	claimedID   = "line claimed"
	sentID      = "line sent"

	// maxMarkedRows bounds the rows of a file that get markers, each of which takes a write. A larger file of rejected
	// rows is loaded once, and its further corrections belong into its own rejected rows.
	maxMarkedRows = 1000

	// maxSourceCandidates is the number of lines at the start of a file in which a corrected original may have its
	// source. More would add to the lookups of every load.
	maxSourceCandidates = 16
)

func hashRow(r datafile.Row) [16]byte {
	h := newContentHash("")
	h.add(r)
	return h.id()
}

// sourceOf returns the source of a file whose first valid row is r. Labels do not change it.
func sourceOf(r datafile.Row) string {
	r.Metric = ""
	id := hashRow(r)
	return hex.EncodeToString(id[:])
}

func (l *loader) sourceMarker(kind, source string, line int, content [16]byte) [16]byte {
	return deriveProducerID(fmt.Sprintf("%s %s %s %d", kind, window.Metric(l.metric).Name(), source, line), content)
}

func (l *loader) fileMarker(kind, source string) [16]byte { return l.lineMarker(kind, source, 0) }

func (l *loader) lineMarker(kind, source string, line int) [16]byte {
	return l.sourceMarker(kind, source, line, [16]byte{})
}

// sourceInfo relates a file to the rows that were rejected from it, or to its original.
type sourceInfo struct {
	// originalLines maps the lines of a file of rejected rows to those of its original. It is empty for other files,
	// and above maxMarkedRows.
	originalLines map[int]int

	candidates    []string // the sources of the first valid lines
	leadingLines  int      // number of invalid lines before them
	trailingLines []int    // the invalid lines after the last valid row, up to one above maxMarkedRows

	markers [][16]byte // to write before the first row is sent
}

func (s *sourceInfo) addValidRow(r datafile.Row, isNewLine bool) {
	if isNewLine && len(s.candidates) < maxSourceCandidates {
		s.candidates = append(s.candidates, sourceOf(r))
	}
	s.trailingLines = s.trailingLines[:0]
}

func (s *sourceInfo) addInvalidLine(line int) {
	if len(s.candidates) == 0 {
		s.leadingLines++
	}
	if len(s.trailingLines) <= maxMarkedRows {
		s.trailingLines = append(s.trailingLines, line)
	}
}

// chooseSource returns the source for the rows that are rejected from f.
func chooseSource(f *loadFile) (_ string, err error) {
	if len(f.source.originalLines) > 0 {
		return f.RecordedSource(), nil
	}

	rows, err := f.Rows(io.Discard)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, rows.Close()) }()

	// Without a valid row, the text of the last invalid one serves.
	var substitute datafile.Row
	for {
		r, err := rows.Read()
		if err == nil {
			return sourceOf(r), nil
		}
		rejected, isRejected := errors.AsType[*datafile.RejectedRow](err)
		if !isRejected {
			return sourceOf(substitute), nil // the scan reports any error
		}
		substitute.Node = rejected.Text
	}
}

// planOriginal adds the markers of a file that may be an original, or a corrected one.
func (l *loader) planOriginal(ctx context.Context, f *loadFile) error {
	s, firstLine := &f.source, f.plan.newRows.firstLine
	if len(s.originalLines) > 0 || len(s.candidates) == 0 || f.HasSketches() || firstLine == 0 && f.rejects == nil {
		return nil
	}
	isWhole := f.plan.oldRowCount == 0
	version := l.fileMarker(versionID, hex.EncodeToString(f.contentID[:]))

	ids := [][16]byte{version}
	for _, source := range s.candidates {
		if isWhole {
			ids = append(ids, l.fileMarker(savedID, source), l.fileMarker(correctedID, source))
		} else {
			ids = append(ids, l.lineMarker(trailingID, source, firstLine), l.lineMarker(claimedID, source, firstLine))
		}
	}
	known, err := l.fetchKnownProducerIDs(ctx, ids)
	if err != nil {
		return err
	}

	for _, source := range s.candidates {
		// If only the last lines were corrected, the original passes for a file that has grown.
		if known[l.lineMarker(claimedID, source, firstLine)] && l.args.refusesOverlap() {
			return cli.Failuref("line %d was loaded from a file of rejected rows, so nothing was ingested. Load only the rows "+
				"that are new. If it is another measurement, add --allow-overlap", firstLine)
		}

		// Another version may have the corrections. The same one follows a delete, which may have taken them.
		isReloaded := known[l.fileMarker(savedID, source)] && (!known[version] || known[l.fileMarker(correctedID, source)])
		if isReloaded || known[l.lineMarker(trailingID, source, firstLine)] {
			s.markers = append(s.markers, l.fileMarker(replacedID, source))
		}
	}

	// The markers of corrected rows expire. The daily load of a growing file must not vouch for them any longer.
	isSaved := f.invalidRowCount > 0 && (f.rejects != nil || isWhole)
	if isSaved && s.leadingLines < maxSourceCandidates && len(s.trailingLines) <= maxMarkedRows {
		s.markers = append(s.markers, version, l.fileMarker(savedID, s.candidates[0]))
		for _, line := range s.trailingLines {
			s.markers = append(s.markers, l.lineMarker(trailingID, s.candidates[0], line))
		}
	}
	return nil
}

// correctedRow is a valid row in a file of rejected rows.
type correctedRow struct {
	line, originalLine int      // originalLine is 0 if it is unknown; the row has no markers then
	contentID          [16]byte // hash of the file's rows up to this one
	claimed, sent      [16]byte // claimed is zero without a source
}

func (l *loader) identifyRow(r datafile.Row, source string, originalLine int) correctedRow {
	row := correctedRow{line: r.Line, originalLine: originalLine}
	r.Metric = l.metricOf(&r)
	row.sent = l.sourceMarker(sentID, source, originalLine, hashRow(r))
	if source != "" {
		row.claimed = l.lineMarker(claimedID, source, originalLine)
	}
	return row
}

// readCorrectedRows sets f.corrected.
func (l *loader) readCorrectedRows(ctx context.Context, f *loadFile) error {
	if len(f.source.originalLines) == 0 {
		return nil
	}

	content := newContentHash(l.metric)
	return l.eachRow(ctx, f, func(r *datafile.Row, _ bool) {
		content.add(*r)
		row := l.identifyRow(*r, f.RecordedSource(), f.source.originalLines[r.Line])
		row.contentID = content.id()
		f.corrected = append(f.corrected, row)
	})
}

// skipCorrectedRows changes the plan of a file of rejected rows, so that it skips the rows of earlier rounds. It
// returns the first new row whose line has been claimed, or nil.
func (l *loader) skipCorrectedRows(ctx context.Context, f *loadFile) (claimed *correctedRow, _ error) {
	plan, rows := &f.plan, f.corrected
	var ids [][16]byte
	for _, r := range rows[min(len(rows), plan.oldRowCount):] {
		if r.originalLine > 0 {
			ids = append(ids, r.sent, r.claimed)
		}
	}
	known, err := l.fetchKnownProducerIDs(ctx, slices.DeleteFunc(ids, isZeroID))
	if err != nil || len(known) == 0 {
		return nil, err
	}

	// The last part has the new rows. It is divided into runs of rows that have been sent, and of the others.
	plan.parts = plan.parts[:len(plan.parts)-1]
	plan.knownRows = make(map[int]bool)
	for start := plan.oldRowCount; start < len(rows); {
		part := plannedRowRange{end: start, alreadySent: known[rows[start].sent]}
		for ; part.end < len(rows) && known[rows[part.end].sent] == part.alreadySent; part.end++ {
			part.id = deriveProducerID(string(rows[part.end].sent[:]), part.id)
		}
		part.contentID = rows[part.end-1].contentID

		part.record = loadRecord{isTracked: true}
		if !part.alreadySent {
			if part.record, err = l.fetchRecord(ctx, part.id); err != nil {
				return nil, err
			}
		}

		part.isEarlier = part.record.isTracked
		for ; start < part.end; start++ {
			if part.isEarlier {
				plan.knownRows[start+1] = true
			} else if claimed == nil && known[rows[start].claimed] {
				claimed = &rows[start]
			}
		}
		plan.parts = append(plan.parts, part)
	}

	plan.newRows = rowExtent{}
	return claimed, l.eachRow(ctx, f, func(r *datafile.Row, isNew bool) {
		if isNew {
			plan.newRows.add(*r)
		}
	})
}

func isZeroID(id [16]byte) bool { return id == [16]byte{} }

// markCorrectedRows adds the markers of the rows to the parts that send them.
func (l *loader) markCorrectedRows(f *loadFile) {
	rows, start := f.corrected, 0
	for i := range f.plan.parts {
		part := &f.plan.parts[i]
		for ; start < min(part.end, len(rows)); start++ {
			if r := rows[start]; !part.alreadySent && r.originalLine > 0 {
				part.markerIDsBeforeSend = append(part.markerIDsBeforeSend, r.claimed)
				part.rowMarkerIDs = append(part.rowMarkerIDs, r.sent)
			}
		}
		part.markerIDsBeforeSend = slices.DeleteFunc(part.markerIDsBeforeSend, isZeroID)
	}

	if source := f.RecordedSource(); source != "" && f.plan.newRows.firstLine > 0 {
		f.source.markers = append(f.source.markers, l.fileMarker(correctedID, source))
		if !haveLines(rows) {
			f.source.markers = append(f.source.markers, l.fileMarker(replacedID, source))
		}
	}
}

func haveLines(rows []correctedRow) bool {
	return len(rows) > 0 && !slices.ContainsFunc(rows, func(r correctedRow) bool { return r.originalLine == 0 })
}

// refuseDoubtfulCorrections returns an error unless it is known which rows of a file of rejected rows are stored.
func (l *loader) refuseDoubtfulCorrections(ctx context.Context, f *loadFile, claimed *correctedRow) error {
	source := f.RecordedSource()
	if source == "" || f.rowCount == 0 || !l.args.refusesOverlap() {
		return nil
	}
	if claimed != nil {
		return cli.Failuref("line %d: an earlier load has sent another version of this row, or was interrupted, so nothing was "+
			"ingested. Restore the file as it was then, or remove such rows. If they are certainly new, add --allow-overlap", claimed.line)
	}

	saved, replaced, corrected := l.fileMarker(savedID, source), l.fileMarker(replacedID, source), l.fileMarker(correctedID, source)
	known, err := l.fetchKnownProducerIDs(ctx, [][16]byte{saved, replaced, corrected})
	if err != nil {
		return err
	}

	var cause string
	switch hasNewRows := f.plan.newRows.firstLine > 0; {
	case known[replaced] && (hasNewRows || haveLines(f.corrected)):
		cause = "their original, or another version of this file, has been loaded since"
	case !hasNewRows:
		return nil
	case known[corrected] && !haveLines(f.corrected):
		cause = "some have been loaded, and the file is too large or lacks the comment below a row"
	case !known[saved]:
		cause = "the cluster remembers no load of their original"
	default:
		return nil
	}

	stored, err := l.fetchStoredTimes(ctx, f.rows.spans)
	if err != nil || len(stored) == 0 {
		return explainFailedComparison(err)
	}
	return cli.Failuref("cannot tell which of the corrected rows are stored, so nothing was ingested: %s. Keep only the rows "+
		"that the cluster lacks, and load them with --again", cause)
}

// compareCorrectedRows returns an error if two files of the command have a correction of the same line.
func (l *loader) compareCorrectedRows(ctx context.Context, files []*loadFile) error {
	for _, f := range files {
		source := f.RecordedSource()
		rowsByLine := make(map[int][]correctedRow)
		for i, r := range f.corrected {
			if r.originalLine > 0 && f.plan.isNewRow(i+1) {
				rowsByLine[r.originalLine] = append(rowsByLine[r.originalLine], r)
			}
		}

		for _, other := range files {
			if other == f || len(rowsByLine) == 0 {
				continue
			}
			isRelated := source != "" && (source == other.RecordedSource() || slices.Contains(other.source.candidates, source))

			var repeated int
			err := l.eachRow(ctx, other, func(row *datafile.Row, _ bool) {
				line := row.Line
				if len(other.source.originalLines) > 0 {
					line = other.source.originalLines[line]
				}
				for _, r := range rowsByLine[line] {
					if repeated == 0 && (isRelated || r.sent == l.identifyRow(*row, source, line).sent) {
						repeated = r.line
					}
				}
			})
			if err != nil {
				return fmt.Errorf("%s: %w", other.name, err)
			}
			if repeated > 0 {
				return cli.Failuref("%s: line %d is corrected in %s too, so nothing was ingested. Leave out one of the files. "+
					"If they are other measurements, add --allow-overlap", f.name, repeated, other.name)
			}
		}
	}
	return nil
}

// writeSourceMarkers writes the markers that must precede the rows of a file.
func (l *loader) writeSourceMarkers(ctx context.Context, f *loadFile) error {
	if len(f.source.markers) == 0 {
		return nil
	}
	load, err := l.beginLoad(ctx, f.source.markers[0], client.LoadOptions{})
	if err != nil {
		return err
	}
	return writeMarkers(ctx, load, f.source.markers)
}

// writeMarkers writes any number of markers.
func writeMarkers(ctx context.Context, load *client.Load, ids [][16]byte) error {
	for chunk := range slices.Chunk(ids, maxSettledIDs) {
		if err := clienthook.MarkLoad(ctx, load, chunk...); err != nil {
			return err
		}
	}
	return nil
}
