package datafile

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// Warnings returns the doubts about a file that do not prevent its load, and names the flags
// that had no effect on it. It is complete once all rows were read.
func (r *Reader) Warnings() []string {
	f := r.form
	f.layout = r.first.layout
	if !f.sketches {
		for _, text := range r.selection.mixedWarnings() {
			f.warnf("%s", text)
		}
		if line := r.records.strayQuote; line > 0 {
			f.warnf("line %d: quotes are read as text, because the cell would hold the rows below it; --quotes csv reads it as one cell", line)
		}
		if units := r.unknownUnits; len(units) > 1 || len(units) == 1 && lookupUnit(f.numbers.target).dimension == duration {
			f.warnf("the column of units has %s, which cannot be converted, so the numbers are counted as they are; see --where", list(units))
		}
	}
	if f.notes != nil { // the flags were meant for the source
		return f.warnings
	}
	if f.options.Encoding != "" && !r.text.recoded && !strings.HasPrefix(strings.ToLower(f.options.Encoding), "utf") {
		f.warnf("--encoding has no effect: the file declares its encoding")
	}
	if f.options.Quotes != "" && (f.delimiter == 0 || f.logColumns != nil) {
		f.warnf("--quotes has no effect on JSON lines and access logs")
	}
	f.warnOfTimeFlags()
	if !f.sketches {
		f.warnOfColumnFlags()
		if f.options.Decimal != "" && !f.numbers.sawMark {
			f.warnf("--decimal has no effect: no value has a point or a comma")
		}
		for _, c := range r.labeller.columns {
			if !c.filled && len(r.labeller.metrics) > 0 {
				f.warnf("--label-column has no effect for %s: the column %q is empty", c.label, c.ref)
			}
		}
		if isUnit(f.options.Unit) && f.numbers.target == f.options.Unit && !isUnit(unitInName(f.options.metricName()).known) {
			f.warnf("--unit %s converts nothing: the name of the metric states no unit, as latency_ms does", f.options.Unit)
		}
		return append(f.warnings, r.selection.unusedWarnings()...)
	}
	return f.warnings
}

func (f *form) warnOfColumnFlags() {
	o := &f.options
	if f.nodes == nil {
		if o.Node != "" && f.node >= 0 {
			f.warnf("--node has no effect: the nodes are taken from %s. Say --node-column none to count all rows for --node", f.describe(f.node))
		}
		return
	}
	for _, flag := range [][2]string{{"--node", o.Node}, {"--node-column", o.NodeColumn}, {"--value-column", o.ValueColumn}} {
		if flag[1] != "" {
			f.warnf("%s has no effect with --wide: each column is a node", flag[0])
		}
	}
	if i, _ := findUsual(f.names, "", nodeNames); i >= 0 { // two are as unclear as none
		f.warnf("--wide ignores the nodes in %s: each other column is counted as a node", f.describe(i))
	}
}

func (f *form) warnOfTimeFlags() {
	o, t := &f.options, &f.times
	relative := !f.sketches && (f.time < 0 || t.offsetUnit.dimension == duration)
	if !relative && !f.sketches && t.seen == nil {
		return // no row had a time
	}
	if !o.At.IsZero() && !relative {
		f.warnf("--at has no effect: the rows have their own times in %s", f.describe(f.time))
	}
	if o.TimeFormat != "" && !slices.Contains(t.seen, o.TimeFormat) && t.offsetUnit.symbol != o.TimeFormat {
		f.warnf("--time-format %s has no effect: no time is written that way", o.TimeFormat)
	}
	switch stated := f.statedZone(); {
	case o.Location == nil || relative: // --tz also applies to --at
	case !t.unzoned && !t.abbreviated:
		f.warnf("--tz has no effect: all times are Unix times or state their zone")
	case o.Location != time.Local && differentZone(stated, o.Location):
		f.warnf("--tz %s overrides the zone %s that the header states", o.Location, stated)
	case o.Location == time.Local && t.loc != time.Local:
		f.warnf("--tz local has no effect: the header states the zone %s", stated)
	}
}

// noteUnknownUnit handles a cell in the column of units that is no known unit.
func (r *Reader) noteUnknownUnit(cell string) error {
	if r.form.strictUnits {
		return fmt.Errorf("unit %.40q is not known: convert the value to %s", cell, r.form.numbers.target)
	}
	if len(r.unknownUnits) < maxListed && !slices.Contains(r.unknownUnits, cell) {
		r.unknownUnits = append(r.unknownUnits, cell)
	}
	return nil
}
