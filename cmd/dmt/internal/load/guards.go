package load

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/units"
	"github.com/distributed-median-tracker/dmt/window"
)

// unitRecordID is the ID of a name's dmtv1.StatedUnit.
const unitRecordID = 1

// minUntimedRows is the size from which rule 7 applies to a file without times. A few bare numbers recur by chance.
const minUntimedRows = 10

// checkFile applies the rules that concern a file as a whole. It returns the records to write with its load.
func (p *plan) checkFile(ctx context.Context) (records []*dmtv1.LoadRecord, _ error) {
	reading, err := p.checkReading(ctx)
	if err != nil {
		return nil, err
	}
	unit, err := p.checkUnit()
	return slices.DeleteFunc([]*dmtv1.LoadRecord{reading, unit}, func(r *dmtv1.LoadRecord) bool { return r == nil }), err
}

// checkReading refuses a file whose first lines were loaded as other rows (rule 7). It returns their new record, or nil.
func (p *plan) checkReading(ctx context.Context) (*dmtv1.LoadRecord, error) {
	f, at := p.file, p.args.fileOptions.At
	isUntimed := !at.IsZero() && f.earliestTime == at.Unix() && f.latestTime == at.Unix()
	if p.known > 0 || f.HasSketches() || isUntimed && f.rowCount < minUntimedRows {
		return nil, nil
	}

	var earlier dmtv1.Reading
	if err := decodeRecord(p.reading, &earlier); err != nil {
		return nil, err
	}

	if earlier.GetFrom() < earlier.GetTo() && !bytes.Equal(earlier.GetContent(), f.reading.GetContent()) && !p.args.allowOverlap {
		res, err := p.read(ctx, &dmtv1.ReadLoadsRequest{Name: f.nodes[0].name, From: earlier.GetFrom(), To: earlier.GetTo(), DeletesAfter: &earlier.Serial})
		if err != nil {
			return nil, err
		}
		if len(res.GetDeletes()) == 0 {
			return nil, cli.Failuref("its first lines were loaded into %s with other flags, as rows from %s to %s, so nothing new was ingested. "+
				"If that load was wrong, see Correcting a load in docs/load.md. If these are other measurements, add --allow-overlap",
				f.metric, p.args.Time(earlier.GetFrom()), p.args.Time(earlier.GetTo()-1))
		}
	}

	f.reading.Serial = p.serial
	return encodeRecord(p.reading, f.reading, true), nil
}

// checkUnit refuses a file that would give a name values of different units (rule 8). It returns the name's new record,
// or nil.
func (p *plan) checkUnit() (*dmtv1.LoadRecord, error) {
	const advice = "end the name of the metric in a unit such as _ms, to which all durations are converted"
	metric := window.Metric(p.file.metric)
	text, isGuess := p.file.Unit()
	if text == "" || units.InName(metric.Name()).Known != "" {
		return nil, nil
	}

	var earlier dmtv1.StatedUnit
	if err := decodeRecord(p.unit, &earlier); err != nil {
		return nil, err
	}

	// Queries keep the label sets that state a unit apart.
	owner, stated := "an earlier load of "+metric.Name(), units.OfWord(earlier.GetUnit())
	switch {
	case metric.Unit() != "":
		owner, stated = "the label in --metric", units.Of("", metric.Unit())
	case !p.nameHasValues && p.trial.records[recordKey{metric.Name(), unitRecordID}] == nil:
		stated = units.Unit{}
	}

	own := units.OfWord(text)
	switch {
	case units.Differ(stated, own) && isGuess:
		return nil, cli.Usagef("most of its values are in %s, but those of %s in %s: add --unit %[3]s", own.Symbol, owner, cmp.Or(stated.Symbol, stated.Code))
	case units.Differ(stated, own):
		return nil, cli.Usagef("it is in %s, but %s in %s: give each unit a --metric of its own, or %s", own.Symbol, owner, cmp.Or(stated.Symbol, stated.Code), advice)
	case stated == own:
		return nil, nil
	case isGuess && p.known == 0:
		// A job that is already loading into the name must go on.
		doubt := fmt.Sprintf("the values have several units, and the most frequent one (%s) may differ between files: %s, or give a unit such as --unit ms", text, advice)
		if !p.nameHasValues {
			return nil, cli.Usagef("%s", doubt)
		}
		p.unitWarning = doubt + " with the unit of the metric's other values"
	}

	if metric.Unit() != "" {
		return nil, nil
	}
	return encodeRecord(p.unit, &dmtv1.StatedUnit{Unit: text}, false), nil
}
