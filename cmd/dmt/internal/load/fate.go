package load

import (
	"cmp"
	"context"
)

// fate is the outcome of a load for one row.
type fate int

const (
	isNew    fate = iota // no earlier load of the file has dealt with it; such a row then gets another fate
	isSent               // it is free
	isInSeam             // it is sent, although its time is shared
	isBeside             // it is sent, although its bucket has other values

	wasLoaded
	isIdentical // to a row at the edge of another load
	isDeleted
	isInDoubt

	isCovered
	isUnfinished // it is covered by a load that may not have stored it
	isInGap      // it is covered, although its bucket has no values
	isInBucket   // it is covered as far as the buckets tell

	fateCount
)

func (f fate) sends() bool { return f == isSent || f == isInSeam || f == isBeside }

// isCoverable reports whether covers concern a row. One bad timestamp must not cover the time of all other files.
func (p *plan) isCoverable(r *row) bool {
	return p.admitted.Contains(r.unix) && !p.file.isRefused()
}

// earlierFate returns the fate of a row in the earlier loads of the file, or isNew.
func (p *plan) earlierFate(r *row) fate {
	if corrected, ok := p.fateOfCorrected(r); ok {
		return corrected
	}
	if r.number > p.known {
		return isNew
	}

	s := p.own.GetSegments()[segmentOf(p.own, r)]
	switch {
	case p.deletes.newest(r) > s.GetSerial():
		return isDeleted
	case p.own.GetClaim() != nil && r.number > int(p.own.GetClaim().GetStart()):
		return isInDoubt // only the longer file can finish that load
	case !s.GetIsInDoubt():
		return wasLoaded
	case !p.nameHasValues && s.GetRefused() == 0:
		return isDeleted // no delete could end the doubt
	}
	return isInDoubt
}

// decide returns the fate of a row, given the earlier one.
func (p *plan) decide(r *row, earlier fate) fate {
	args, isRefused := p.args, p.file.isRefused()
	loadsDeleted := args.loadAgain && !isRefused && p.own.GetClaim() == nil

	switch {
	case earlier == wasLoaded || earlier == isInDoubt:
		return earlier
	case isRefused && (earlier == isDeleted || p.deletes.newest(r) > p.file.refusedSerial() && !args.allowOverlap):
		return isDeleted // rule 13
	}

	covered := earlier
	if earlier != isCovered {
		covered = p.findCover(r)
	}

	switch {
	case earlier == isDeleted && !loadsDeleted:
		// Another file may have restored the row.
		if covered == isIdentical || covered == isCovered && args.onlyNew {
			return covered
		}
		return isDeleted
	case covered == isDeleted && args.onlyNew && !loadsDeleted:
		return isDeleted
	case covered == isDeleted || args.allowOverlap:
		return isSent
	}
	return covered
}

// decideAll decides the fate of each row, and returns an error if the file is refused.
func (p *plan) decideAll(ctx context.Context) error {
	if p.isAllNew() && !p.meetsCovers() {
		for i, rows := range p.file.rowsByNode {
			p.nodes[i].sent = rows
		}
		p.send = rowSetOfRuns(0, []uint64{uint64(p.file.rowCount)}, p.file.rowCount)
		return nil
	}

	if err := p.matchEdges(ctx); err != nil {
		return err
	}

	p.segments = make([]segmentTally, len(p.own.GetSegments()))
	p.values[wasLoaded] = p.file.valueCount
	err := p.file.rows.each(ctx, p.start, p.file.rowCount, func(r *row) error {
		earlier := p.earlierFate(r)
		final := p.decide(r, earlier)
		p.values[wasLoaded] -= r.count
		p.values[final] += r.count
		p.nodes[r.node].add(r, final, p.isCoverable(r))

		switch {
		case r.number > p.known:
			if earlier == isNew && (final == isDeleted || final == isUnfinished) && p.isCoverable(r) {
				p.leavesOut = true
			}
			if earlier == isNew && final == isDeleted {
				p.nodes[r.node].leftOut = append(p.nodes[r.node].leftOut, r.unix)
			}
		case earlier == isDeleted:
			p.isReplaced = p.isReplaced || final == isCovered
			p.segments[segmentOf(p.own, r)].deleted++
		case earlier == isInDoubt:
			p.segments[segmentOf(p.own, r)].inDoubt++
		}

		if final.sends() {
			p.send.add(r.number)
			p.firstLine = cmp.Or(p.firstLine, r.line)
			p.addCorrected(r)
		}
		return nil
	})
	return cmp.Or(err, p.refuseCovered())
}
