package load

import (
	"cmp"
	"slices"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
)

// Corrected rows lie in the time of their original, and may arrive in any order: in several rounds of FILE.rejected.csv,
// in the rejected rows of that file, or at the end of the original. So they are identified by their line (rule 12).

// corrections is the part of a plan for corrected rows.
type corrections struct {
	correctedByLine map[int][]*dmtv1.CorrectedRow
	// listsCorrected is true if the file has rejected rows, and the ledger can list each of them.
	listsCorrected bool
	newlyCorrected []*dmtv1.CorrectedRow
}

func (p *plan) indexCorrections() {
	p.correctedByLine = make(map[int][]*dmtv1.CorrectedRow)
	for _, c := range p.source.GetCorrected() {
		p.correctedByLine[int(c.GetLine())] = append(p.correctedByLine[int(c.GetLine())], c)
	}

	// A further round has the lines of the earlier ones again.
	f, count := p.file, p.file.rowCount
	for line := range p.correctedByLine {
		count += len(p.correctedByLine[line])
	}
	for _, line := range f.originalLines {
		count -= len(p.correctedByLine[line])
	}
	p.listsCorrected = f.RecordedSource() != "" && f.hasOriginalLines && max(count, f.rowCount) <= maxListedLines
}

// originalLine returns the line of a row in the original, or 0 if that is unknown.
func (f *loadFile) originalLine(r *row) int {
	if f.RecordedSource() != "" {
		return f.originalLines[r.line]
	}
	return r.line
}

// fateOfCorrected is earlierFate for a row whose line has been corrected. It returns false for any other.
func (p *plan) fateOfCorrected(r *row) (_ fate, ok bool) {
	if len(p.correctedByLine) == 0 {
		return isNew, false
	}

	hasOtherVersion := false
	for _, c := range p.correctedByLine[p.file.originalLine(r)] {
		stored := *r
		stored.unix = c.GetTime()
		isSame, isGone := c.GetHash() == p.file.hashRow(r), p.deletes.newest(&stored) > c.GetSerial()

		switch {
		case isSame && isGone:
			return isDeleted, p.file.RecordedSource() != ""
		case isSame && mayLackRows(p.source.file(c.GetFile())):
			return isInDoubt, true
		case isSame:
			return wasLoaded, true
		}
		hasOtherVersion = hasOtherVersion || !isGone
	}
	return isCovered, hasOtherVersion && r.number > p.known
}

// mayEnter reports whether a cover is that of the original of a corrected row, of the file after that, or of corrections that are listed.
func (p *plan) mayEnter(c *cover, r *row) bool {
	isRejected, line := p.file.RecordedSource() != "", p.file.originalLine(r)
	if c.GetSource() == p.file.sourceID() && p.source.file(c.GetFile()).GetHasOriginalLines() {
		return line > 0 && (isRejected || p.own != nil)
	}
	if !isRejected {
		return false
	}

	for _, original := range p.source.GetFiles() {
		invalid := original.GetInvalidLines()
		isInSeam := c.GetSource() != p.file.sourceID() && r.unix < c.GetFileFrom()+seamSeconds
		if len(invalid) == 0 || knownRows(original) == 0 || c.GetFile() != 0 && c.GetFile() != original.GetId() && !isInSeam {
			continue
		}

		// After a delete, the cover may be that of a corrected original.
		hasUnlisted := invalid[len(invalid)-1] == 0 && line > int(slices.Max(invalid))
		isInvalid := line == 0 || hasUnlisted || slices.Contains(invalid, uint32(line))
		if isInvalid && p.deletes.newest(r) <= original.GetSegments()[0].GetSerial() {
			// The next file has a seam with the original, and so with its corrections.
			p.fileSpan.From = min(p.fileSpan.From, cmp.Or(c.GetFileFrom(), p.fileSpan.From))
			return true
		}
	}
	return false
}

// addCorrected notes a row that is sent.
func (p *plan) addCorrected(r *row) {
	if p.listsCorrected {
		c := &dmtv1.CorrectedRow{Line: uint32(p.file.originalLine(r)), Hash: p.file.hashRow(r), Time: r.unix, Serial: p.serial}
		p.newlyCorrected = append(p.newlyCorrected, c)
	}
}

// mergeCorrected returns the corrected rows of the source after the load. A line that is sent again replaces its old rows.
func (p *plan) mergeCorrected() []*dmtv1.CorrectedRow {
	corrected := slices.DeleteFunc(slices.Clone(p.source.GetCorrected()), func(old *dmtv1.CorrectedRow) bool {
		return slices.ContainsFunc(p.newlyCorrected, func(c *dmtv1.CorrectedRow) bool {
			return c.GetLine() == old.GetLine() && (c.GetHash() == old.GetHash() || len(p.correctedByLine[int(c.GetLine())]) == 1)
		})
	})
	for _, c := range p.newlyCorrected {
		c.File = p.loaded.GetId()
	}
	return append(corrected, p.newlyCorrected...)
}
