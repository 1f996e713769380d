package load

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// unitRecordID is the ID of a name's dmtv1.StatedUnit.
const unitRecordID = 1

// minValueChanges is how often the value must change for equal lines to prove a repeat (rule 7). With fewer changes, two nodes
// or runs may agree by chance.
const minValueChanges = 9

func (f *loadFile) readingID() uint64 {
	return xxhash.Sum64String(fmt.Sprint("reading ", f.metric, f.firstLineHash))
}

// checkReading refuses a file that begins with the lines of a load, and reads them otherwise (rule 7).
func (p *plan) checkReading(ctx context.Context) error {
	f := p.file
	var earlier dmtv1.Reading
	if err := decodeRecord(p.reading, &earlier); err != nil {
		return err
	}
	rows, span := int(earlier.GetRows()), window.Span{From: earlier.GetFrom(), To: earlier.GetTo()}
	isExpired := earlier.GetClockMs() < p.clockMs-storage.MarkMemory.Milliseconds()
	if p.known > 0 || p.args.allowOverlap || earlier.GetSource() == f.sourceID() || isExpired || span.Empty() {
		return nil
	}

	var sum uint64
	var previous sketch.Number
	changes := 0
	err := f.rows.each(ctx, 0, rows, func(r *row) error {
		sum += r.lineHash
		if r.number > 1 && r.value != previous {
			changes++
		}
		previous = r.value
		return nil
	})

	// Times that the lines state and the flags have moved need no further proof.
	at := p.args.fileOptions.At
	isShifted := at.IsZero() && f.span.From != span.From
	if err != nil || sum != earlier.GetSum() || changes < minValueChanges && !isShifted {
		return err
	}

	res, err := p.read(ctx, &dmtv1.ReadLoadsRequest{Name: f.nodes[0].name, From: span.From, To: span.To, DeletesAfter: &earlier.Serial})
	if err != nil || len(res.GetDeletes()) > 0 {
		return err
	}
	return cli.Failuref("its lines were loaded into %s with other flags, as %s %s, so nothing new was ingested. If that load was wrong, "+
		"see Correcting a load in docs/load.md. If these are other measurements, add --allow-overlap",
		f.metric, cli.Count(uint64(rows), "row"), p.describeSpan(span))
}

func (p *plan) newReading() *dmtv1.LoadRecord {
	f := p.file
	reading := &dmtv1.Reading{Source: f.sourceID(), Rows: uint64(f.rowCount), Sum: f.lineHashSum, From: f.span.From, To: f.span.To, Serial: p.serial, ClockMs: p.clockMs}
	return encodeRecord(p.reading, reading, true)
}

// checkUnit refuses a file that would give a name values of different units (rule 8), or else plans to record its unit.
func (p *plan) checkUnit() error {
	const advice = "end the name of the metric in a unit such as _ms, to which all durations are converted"
	metric := window.Metric(p.file.metric)
	text, isGuess := p.file.Unit()
	if text == "" || units.InName(metric.Name()).Known != "" {
		return nil
	}

	var earlier dmtv1.StatedUnit
	if err := decodeRecord(p.unit, &earlier); err != nil {
		return err
	}

	// Queries keep the label sets that state a unit apart.
	owner, stated := "an earlier load of "+metric.Name(), units.OfWord(earlier.GetUnit())
	switch {
	case metric.Unit() != "":
		owner, stated = "the label in --metric", units.Of("", metric.Unit())
	case p.trial.unitOwner != "":
		owner = p.trial.unitOwner
	case !p.nameHasValues:
		stated = units.Unit{}
	}

	own := units.OfWord(text)
	switch {
	case units.Differ(stated, own) && isGuess:
		return cli.Usagef("most of its values are in %s, but those of %s in %s: add --unit %[3]s", own.Symbol, owner, cmp.Or(stated.Symbol, stated.Code))
	case units.Differ(stated, own):
		return cli.Usagef("it is in %s, but %s in %s: give each unit a --metric of its own, or %s", own.Symbol, owner, cmp.Or(stated.Symbol, stated.Code), advice)
	case stated == own:
		return nil
	case isGuess && p.known == 0:
		// A job that is already loading into the name must go on.
		doubt := fmt.Sprintf("the values have several units, and the most frequent one (%s) may differ between files: %s, or give a unit such as --unit ms", text, advice)
		if !p.nameHasValues {
			return cli.Usagef("%s", doubt)
		}
		p.unitWarning = doubt + " with the unit of the metric's other values"
	}

	if metric.Unit() == "" {
		p.records = append(p.records, encodeRecord(p.unit, &dmtv1.StatedUnit{Unit: text}, false))
	}
	return nil
}
