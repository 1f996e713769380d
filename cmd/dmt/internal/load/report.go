package load

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// maxNamedNodes bounds the nodes that a message lists.
const maxNamedNodes = 10

// describeRows returns the number of rows with some fates, and their times on each node.
func (p *plan) describeRows(fates ...fate) (count, places string) {
	var parts []string
	rows, nodes := 0, 0
	var rest window.Span
	for i := range p.nodes {
		var all extent
		for _, f := range fates {
			if e := p.nodes[i].extents; e != nil {
				all = extent{spanset.Enclosing(all.span, e[f].span), all.rows + e[f].rows}
			}
		}
		if all.rows == 0 {
			continue
		}

		rows += all.rows
		nodes++
		if nodes > maxNamedNodes {
			rest = spanset.Enclosing(rest, all.span)
			continue
		}
		parts = append(parts, fmt.Sprintf("node %s %s", p.file.nodes[i].node, p.describeSpan(all.span)))
	}

	if nodes > maxNamedNodes {
		parts = append(parts, fmt.Sprintf("%s %s", cli.Count(uint64(nodes-maxNamedNodes), "more node"), p.describeSpan(rest)))
	}
	return cli.Count(uint64(rows), "row"), strings.Join(parts, "; ")
}

// describeSpan names the first and the last second of a span.
func (p *plan) describeSpan(s window.Span) string {
	if s.Seconds() == 1 {
		return "at " + p.args.Time(s.From)
	}
	return fmt.Sprintf("from %s to %s", p.args.Time(s.From), p.args.Time(s.To-1))
}

// refuseCovered returns the error for covered rows, unless a flag skips or stores them.
func (p *plan) refuseCovered() error {
	fates := []fate{isCovered, isUnfinished, isInGap, isInBucket}

	// A short repeat may have only rows in its end buckets.
	if p.own == nil && p.values[isSent] == 0 {
		fates = append(fates, isBeside)
	}

	if !slices.ContainsFunc(fates, func(f fate) bool { return p.values[f] > 0 }) || p.args.onlyNew && !p.file.HasSketches() {
		if slices.ContainsFunc(p.nodes, func(n nodePlan) bool { return slices.ContainsFunc(n.leftOut, n.sent.Contains) }) {
			count, places := p.describeRows(isDeleted)
			return cli.Failuref("it has new rows on both sides of %s in deleted time (%s), so nothing new was ingested. "+
				"To store those too, add --again. Otherwise, load the rows before and after them as two files", count, places)
		}
		return nil
	}

	owner := cmp.Or(p.coveredBy, "an earlier load")
	if p.values[isCovered]+p.values[isUnfinished]+p.values[isInGap] == 0 {
		owner = "a bucket with values"
	}

	// No advice may lose a row.
	var advice string
	switch {
	case p.values[isUnfinished] > 0:
		owner, advice = "an unfinished load", "Repeat the command of that load first."
	case p.file.HasSketches():
		advice = "Export only the time that the cluster lacks."
	case p.file.RecordedSource() != "":
		advice = "Keep only the rows that the cluster lacks, and add --allow-overlap."
	case p.values[isInGap] > 0:
		gaps, _ := p.describeRows(isInGap)
		advice = "Among them, the cluster lacks at least " + gaps + ", which --only-new would skip too."
	case p.values[isInBucket]+p.values[isBeside] > 0:
		advice = "The cluster cannot tell which of them it has, so --only-new would skip any new ones too."
	case p.isReplaced:
		advice = "They were deleted, and that load came since. If it has replaced them, add --only-new."
	case p.coverHasHoles:
		advice = "That load had invalid or rejected rows, which --only-new would skip too: load them from the files that it has saved."
	default:
		advice = "To skip them and load the others, add --only-new."
	}

	count, places := p.describeRows(fates...)
	return cli.Failuref("%s of %s covers %s (%s), so nothing new was ingested. %s If they are other measurements, add --allow-overlap. "+
		"If they replace stored ones, see Correcting a load in docs/load.md", owner, p.file.nodes[0].name, count, places, advice)
}

// valueTally divides the values that a run has not sent.
type valueTally struct {
	loadedBefore  uint64 // an earlier load has stored or covered them
	refusedBefore uint64 // the cluster has rejected them in an earlier run
	deleted       uint64
	inDoubt       uint64 // the cluster may lack some of them

	hasNewDoubt       bool // no earlier run has reported it, or it is of another load
	hasLostRejections bool // the cause of a doubt
}

// report prints the fates of the rows that a plan does not simply send, and adds them to the totals.
func (p *plan) report() {
	f, t := p.file, &p.tally
	say := func(when fate, format string) {
		if p.values[when] > 0 {
			count, places := p.describeRows(when)
			p.printNote(format, f.name, count, places)
		}
	}

	if f.mixed != nil {
		p.printNote("warning: %s: %v. The file continues an earlier load, so all its rows are loaded", f.name, f.mixed)
	}
	if p.unitWarning != "" {
		p.printNote("warning: %s: %s", f.name, p.unitWarning)
	}
	if p.cutLine > 0 {
		p.printNote("warning: %s: line %d had no newline during an earlier load, and was ingested as it was then", f.name, p.cutLine)
	}

	say(isInSeam, "%s: stored %s whose time is shared with the end of another file (%s)")
	say(isBeside, "warning: %s: stored %s whose bucket has other values (%s)")
	say(isIdentical, "%s: skipped %s that another load begins or ends with (%s)")
	say(isCovered, "%s: skipped %s that another load covers (%s)")
	say(isInGap, "warning: %s: skipped %s that another load covers, although the cluster lacks them (%s)")
	say(isInBucket, "warning: %s: skipped %s whose buckets have values, although some may be new (%s)")
	say(isUnfinished, "%s: skipped %s that an unfinished load covers (%s). Repeat the command of that load, or see Correcting a load in docs/load.md.")
	say(isDeleted, "%s: left out %s in deleted time (%s); --again loads them")
	say(isInDoubt, "%s: the cluster may lack some of %s (%s). "+doubtAdvice)

	if slices.ContainsFunc(p.nodes, func(n nodePlan) bool { return n.rises && n.falls && n.extents != nil && n.extents[isCovered].rows > 0 }) {
		p.printNote("warning: %s: the rows are not in the order of time, so --only-new may have skipped late ones", f.name)
	}

	// The rows of a load that this run has resumed are known by now.
	resumed := f.sent.resumed
	refused := p.refusedBefore() - min(p.refusedBefore(), resumed.refused)
	skipped := p.values[wasLoaded] - min(p.values[wasLoaded], refused+resumed.counted+resumed.refused)
	if refused > 0 {
		p.printNote("%s: the cluster rejected %s in an earlier load. This command does not send them again; see Rejected rows in docs/load.md.",
			f.name, cli.Count(refused, "value"))
	}

	switch {
	case skipped == 0:
	case skipped == f.valueCount:
		p.printNote("%s: all of it was loaded before, so nothing was ingested", f.name)
	case p.send.start >= p.known && p.known > 0 && p.send.end > 0:
		p.printNote("%s: the file has grown: skipped %d values that were loaded before; the new rows begin at line %d.", f.name, skipped, p.firstLine)
	default:
		p.printNote("%s: skipped %d values that were loaded before", f.name, skipped)
	}

	t.loadedBefore += skipped + p.values[isIdentical] + p.values[isCovered] + p.values[isInBucket]
	t.refusedBefore += refused
	t.deleted += p.values[isDeleted]
	t.inDoubt += p.values[isInDoubt] + p.values[isUnfinished]
	t.hasNewDoubt = t.hasNewDoubt || p.values[isUnfinished] > 0 || f.sent.hasNewDoubt && p.values[isInDoubt] > 0

	for _, s := range p.own.GetSegments() {
		t.hasLostRejections = t.hasLostRejections || s.GetIsInDoubt() && s.GetRefused() > 0
	}
}

const doubtAdvice = "For a complete copy, see Correcting a load in docs/load.md."
