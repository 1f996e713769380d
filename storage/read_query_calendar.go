package storage

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/query/evaluate"
	"github.com/distributed-median-tracker/dmt/window"
)

// A calendar changes a plan in two ways. Hours and exceptions remove time from the covers of its passes,
// and their ends must lie between buckets, like those of the parts of the week. Periods, dates and steps begin at
// local midnight, or at midnight UTC where local midnight would split a bucket that is read.

// selects reports whether the query's hours and exceptions leave the second at t.
func (p *queryPlan) selects(t int64) bool {
	return !p.query.OmitsTime() || spanset.Overlaps(p.selectedTime, window.Span{From: t, To: t + 1})
}

// splitsBucket reports whether a bound of a window at t would cut through a bucket that the query reads.
func (p *queryPlan) splitsBucket(t int64) bool {
	return p.grid.splitsBucket(t) && p.selects(t) && p.selects(t-1) && !p.beginsWeekPart(t)
}

// beginsWeekPart reports whether a part of the week begins at t. Like an end of the hours, such a time never moves.
func (p *queryPlan) beginsWeekPart(t int64) bool {
	_, end := p.query.WeekPartAt(t - 1)
	return p.query.ByWeekPart() && end == t
}

// selectTime sets selectedTime for all windows that the query can have in a span.
func (p *queryPlan) selectTime(span window.Span) (err error) {
	if !p.query.OmitsTime() && !p.query.ByWeekPart() {
		return nil
	}

	// Each end may move to midnight UTC, and then to the end of a bucket.
	margin := int64(window.Day + p.grid.tiers[len(p.grid.tiers)-1].Width)
	span = window.Span{From: span.From - reachSeconds(p.query) - margin, To: span.To + margin}
	retained := window.Span{From: max(window.MinTime, p.grid.cutoffs[len(p.grid.cutoffs)-1]), To: window.MaxTime}
	p.selectedTime, err = p.query.Spans(span.Intersect(retained))
	return err
}

// calendarSteps returns the divisions of time whose boundaries the ends of the query's span may be.
func (p *queryPlan) calendarSteps() (all []window.Steps) {
	if unit := p.query.Period.Unit(); unit != 0 {
		all = append(all, window.Query{CalendarStep: unit, Zone: p.query.Zone}.Steps(p.splitsBucket))
	}
	if p.query.CalendarStep != 0 {
		all = append(all, p.query.Steps(p.splitsBucket))
	}
	return all
}

// moveEnds returns the query's span with the dates and calendar boundaries at its ends moved to midnight UTC, where
// they would split a bucket. Widening would add a whole day of another month. Moving the ends like the boundaries
// of steps makes a period equal to its step in a longer window.
func (p *queryPlan) moveEnds() window.Span {
	moved := window.Span{From: p.moveDate(p.query.Span.From), To: p.moveDate(p.query.Span.To)}
	for _, steps := range p.calendarSteps() {
		moved = window.Span{From: steps.Moved(moved.From), To: steps.Moved(moved.To)}
	}
	if moved.Empty() {
		return p.query.Span
	}
	return moved
}

// moveDate returns the midnight UTC of the date that begins at t, if t splits a bucket. Otherwise it returns t.
func (p *queryPlan) moveDate(t int64) int64 {
	for _, midnight := range [...]int64{window.Day.Floor(t), window.Day.Ceil(t)} {
		if slices.Contains(p.query.DateOffsets, int32(midnight-t)) && p.splitsBucket(t) {
			return midnight
		}
	}
	return t
}

// alignSpan clips a span to the retention, and moves its ends so that it splits no bucket that the query reads.
func (p *queryPlan) alignSpan(span window.Span) window.Span {
	moved := p.moveEnds()

	// An end that the values have given must not move, or some would be left out.
	if span.From != p.query.Span.From {
		moved.From = span.From
	}
	if span.To != p.query.Span.To {
		moved.To = span.To
	}
	if !moved.Empty() {
		span = moved
	}
	return p.widen(span)
}

// widen is rowGrid.alignOutward, but keeps an end that lies in omitted time or at its edge.
func (p *queryPlan) widen(span window.Span) window.Span {
	aligned := p.grid.alignOutward(span)
	if aligned.Empty() || !p.query.OmitsTime() {
		return aligned
	}
	if aligned.From < span.From && !p.splitsBucket(span.From) {
		aligned.From = span.From
	}
	if !p.splitsBucket(span.To) {
		aligned.To = span.To
	}
	return aligned
}

// findUTCUntil returns window.Answer.UTCUntil.
func (p *queryPlan) findUTCUntil() int64 {
	steps := p.query.Steps(p.splitsBucket)
	until := steps.UTCUntil(p.span)

	moved := p.moveEnds()
	switch {
	case p.span.Empty() || moved == p.query.Span:
		return until
	case moved.To == p.query.Span.To && p.query.HasSteps(): // only the start has moved, which is in the first step
		return max(until, min(steps.At(p.span.From).To, p.span.To))
	}
	return p.span.To
}

// joinsCalendarSteps reports whether a boundary of a period or a calendar step splits a bucket even at midnight UTC.
func (p *queryPlan) joinsCalendarSteps() bool {
	for _, steps := range p.calendarSteps() {
		for t := steps.At(p.span.From).To; t < p.span.To; t = steps.At(t).To {
			if p.splitsBucket(t) {
				return true
			}
		}
	}
	return false
}

// checkStrictAlignment returns an error if the plan has moved an end that the query has given.
func (p *queryPlan) checkStrictAlignment() error {
	asked, covered := p.query.Span, p.span
	if p.query.OmitsTime() && !covered.Empty() {
		covered = covered.Outward(p.grid.tiers.Base()) // widen keeps any end in omitted time
	}
	if asked.From == window.MinTime && p.query.UsesCalendar() {
		covered.From = asked.From
	}
	if p.query.Align != window.Strict || asked.IsAll() || covered == asked {
		return nil
	}

	err := alignmentError(p.grid, asked, covered, p.query.Zone)
	if p.query.Period != "" {
		return window.InField(err, "period")
	}
	return err
}

// cutAtSteps divides the query's span at those boundaries of its calendar steps that split no bucket.
// Covering each part alone lets the middle of a month use wide buckets.
func (p *queryPlan) cutAtSteps() (parts []window.Span, _ error) {
	steps := p.query.Steps(p.splitsBucket)
	if steps.Number(p.span.To-1)-steps.Number(p.span.From) >= window.MaxPoints {
		return nil, evaluate.LimitError("step", window.MaxPoints, "points")
	}

	rest := p.span
	for t := steps.At(rest.From).To; t < rest.To; t = steps.At(t).To {
		if !p.splitsBucket(t) {
			parts = append(parts, window.Span{From: rest.From, To: t})
			rest.From = t
		}
	}
	return append(parts, rest), nil
}

// maxWeekPassDays limits the window of a query by weekday or hour to 100 years. Planning visits each of its hours, so
// more takes seconds. Much less would reject a window from 1970.
const maxWeekPassDays = 36_525

// planWeekPass is planPasses for a query by weekday or hour.
func (p *planner) planWeekPass(plan *queryPlan) error {
	q := &plan.query
	plan.resultSpan = plan.span
	if plan.span.Empty() {
		return p.checkSelectedTime(plan)
	}

	if plan.span.Seconds() > maxWeekPassDays*int64(window.Day) {
		return &window.InputError{
			Field: "by", Reason: window.ReasonTooMany, Limit: fmt.Sprint(maxWeekPassDays),
			Message: fmt.Sprintf("the window has more than %d days: ask for a shorter one", maxWeekPassDays),
		}
	}

	// No bucket of the cover may straddle two parts. Covering each day alone lets its middle use wider buckets.
	pass := plan.newPass(evaluate.WeekPass(q, plan.span, p.memory))
	if q.ByHour {
		days := window.Query{Step: window.Day.Duration(), Zone: q.Zone}.Steps(nil)
		pass.tooWide = func(w window.Width) bool { return window.Hour%w != 0 || !days.Fit(w, plan.span) }
	} else {
		pass.parts = nil
		for day := range evaluate.CutAtWeekParts(q, pass.Spans(), plan.span) {
			pass.parts = append(pass.parts, day)
		}
	}
	plan.passes = []*scanPass{pass}

	if err := p.growPlan(len(pass.parts) * selectedSpanBytes); err != nil {
		return err
	}
	return p.checkSelectedTime(plan)
}

// checkSelectedTime rejects hours, exceptions and parts of the week that would split a bucket in the span of the results.
// It tolerates buckets before the first value, as in a young cluster, since any cover of those is empty.
// A plan without a span needs only its query and grid, and no scanner.
func (p *planner) checkSelectedTime(plan *queryPlan) error {
	// An exception inside one of the finest buckets works for no window, so the values do not matter.
	for _, s := range p.query.Except {
		for _, end := range [...]int64{s.From, s.To} {
			if plan.grid.tiers.Base().Floor(end) != end {
				return plan.splitBucketError(end, window.MaxTime)
			}
		}
	}
	if len(plan.selectedTime) == 0 || plan.resultSpan.Empty() {
		return nil
	}

	var split window.Span // from the first to the last bucket that would be split
	var firstEnd int64
	checked := int64(math.MinInt64) // most parts of the week begin at the previous end
	for part := range evaluate.CutAtWeekParts(&plan.query, plan.selectedTime, plan.resultSpan) {
		for _, end := range [...]int64{part.From, part.To} {
			if end == checked || !plan.grid.splitsBucket(end) {
				continue
			}
			if split.Empty() {
				firstEnd = end
			}
			split = spanset.Enclosing(split, plan.grid.alignOutward(window.Span{From: end, To: end + 1}))
		}
		checked = part.To
	}
	if split.Empty() {
		return nil
	}

	split.From = plan.grid.alignOutward(plan.resultSpan).From
	if hadValues, err := p.hadValuesIn(split); !hadValues {
		return err
	}

	earliest, err := plan.findEarliestStart(firstEnd)
	if err != nil {
		return err
	}
	return plan.splitBucketError(firstEnd, earliest)
}

// checkTimeWithoutPlan is checkSelectedTime for a request whose metric is unknown.
func (v *view) checkTimeWithoutPlan(req queryRequest) error {
	// A gateway may relay the advice, so it should suit the clusters that know the metric.
	kind := fleetRows
	if q := &req.query; q.ByNode || q.Weighs() || len(q.Nodes)+len(q.Exclude) > 0 {
		kind = nodeRows
	}

	p := planner{queryRequest: req}
	return p.checkSelectedTime(&queryPlan{queryRequest: req, grid: v.newRowGrid(kind, nil)})
}

// splitBucketError describes an end of the hours, an exception or a part of the week that splits a bucket. It names
// ends that work for this window, and the earliest time for which the given ones work,
// unless that is window.MaxTime.
func (p *queryPlan) splitBucketError(end, earliest int64) error {
	e := &window.InputError{Field: "hours", Reason: window.ReasonNotAligned}
	subject := "these hours"
	if slices.ContainsFunc(p.query.Except, func(s window.Span) bool { return s.From == end || s.To == end }) {
		e.Field, subject = "except", "such exceptions"
	}

	zone := p.query.Zone
	bucket := p.grid.alignOutward(window.Span{From: end, To: end + 1})
	width := max(window.Width(bucket.Seconds()), p.grid.tiers.Base()) // expired time has no bucket
	finest := "the finest kept for that time"
	if width == p.grid.tiers.Base() {
		finest = "the finest of this cluster"
	}
	e.Message = fmt.Sprintf("%s lies inside a bucket of %s, %s", zone.FormatTime(end), width, finest)
	switch {
	case !p.beginsWeekPart(end):
		e.Message += "; " + p.adviseOmittedTime() + " instead"
	case earliest >= window.MaxTime:
		e.Field = "by"
		e.Message += "; no window has buckets that fit these parts of the week in this time zone"
	default:
		e.Field, subject = "by", "these parts of the week"
	}

	if earliest >= window.MaxTime {
		if e.Field == "except" {
			e.Limit = p.grid.tiers.Base().String()
		}
		return e
	}

	e.Limit = window.FormatTime(earliest)
	e.Message += fmt.Sprintf("; %s work for windows from %s on", subject, zone.FormatTime(earliest))
	switch {
	case p.rowKind == nodeRows:
		e.Message += ", or perhaps earlier without selecting, listing or weighting nodes"
	case p.grid.finestTier(end) > p.grid.tiers.Finest(end, p.grid.cutoffs):
		e.Message += "; a delete or quarantine of nodes has removed the finer buckets"
	}
	return e
}

// maxAdvisedSpans limits the exceptions that an error lists. With fewer, a report with many needs several attempts.
const maxAdvisedSpans = 20

// adviseOmittedTime names the nearest hours and exceptions that split no bucket in the window.
func (p *queryPlan) adviseOmittedTime() string {
	given := &p.query
	q := p.query
	q.Except = lists.Map(given.Except, p.widenException)
	q.Hours, q.Zone = p.findFittingHours(q)

	// In another zone, the user's text would mean other times, so all exceptions are then spelt out.
	changesZone := q.Zone.IsUTC() != given.Zone.IsUTC()
	var spans []string
	for i, s := range given.Except {
		isChecked := p.resultSpan.Empty() || s.Overlaps(p.resultSpan) || !s.Aligned(p.grid.tiers.Base())
		if wider := q.Except[i]; changesZone || isChecked && wider != s {
			spans = append(spans, given.Zone.FormatTime(wider.From)+"/"+given.Zone.FormatTime(wider.To))
		}
	}
	if rest := len(spans) - maxAdvisedSpans; rest > 0 {
		spans = append(spans[:maxAdvisedSpans], fmt.Sprint(rest, " more"))
	}

	var advice []string
	if len(spans) > 0 {
		advice = append(advice, "leave out "+strings.Join(spans, " and "))
	}
	switch {
	case slices.Equal(q.Hours, given.Hours):
	case len(q.Hours) == 0:
		advice = append(advice, "omit the hours")
	default:
		advice = append(advice, "use the hours "+strings.Join(lists.Map(q.Hours, strconv.Quote), " or "))
	}
	if changesZone {
		advice = append(advice, "use the time zone UTC")
	}
	return strings.Join(advice, " and ")
}

// findFittingHours returns the nearest hours that split no bucket in the window, with their zone. It returns no hours if
// only the whole week fits. The exceptions of q must split no bucket.
func (p *queryPlan) findFittingHours(q window.Query) ([]string, window.Zone) {
	hours, zone := q.Hours, q.Zone
	if p.resultSpan.Empty() || p.fitsBuckets(q) {
		return hours, zone
	}

	// The width that the hours need varies within the window, so try each, from the finest on.
	for _, tier := range p.grid.tiers {
		q.Hours = zone.WidenHours(hours, tier.Width, p.resultSpan.From)
		if p.fitsBuckets(q) {
			return q.Hours, zone
		}
	}

	// Daily buckets can still tell the days of the week apart, but only those of UTC.
	q.Zone = window.Zone{}
	q.Hours = q.Zone.WidenHours(hours, window.Day, p.resultSpan.From)
	if len(q.Hours) > 0 && p.fitsBuckets(q) {
		return q.Hours, q.Zone
	}
	return nil, zone
}

// widenException moves each end of an exception that splits a retained bucket to the outer end of that bucket.
func (p *queryPlan) widenException(s window.Span) window.Span {
	if first := p.grid.alignOutward(window.Span{From: s.From, To: s.From + 1}); !first.Empty() {
		s.From = first.From
	}
	if last := p.grid.alignOutward(window.Span{From: s.To, To: s.To + 1}); !last.Empty() && p.grid.splitsBucket(s.To) {
		s.To = last.To
	}
	return s.Outward(p.grid.tiers.Base()) // for an end that has expired
}

// fitsBuckets reports whether the hours and exceptions of q split no bucket in the span of the results.
func (p *queryPlan) fitsBuckets(q window.Query) bool {
	within := p.grid.alignOutward(p.resultSpan)
	spans, err := q.Spans(within)
	return err == nil && !slices.ContainsFunc(spans, func(s window.Span) bool {
		return s.Overlaps(p.resultSpan) && (p.grid.splitsBucket(s.From) || p.grid.splitsBucket(s.To))
	})
}

// findEarliestStart returns the earliest start of a window in which the query's hours and exceptions split no
// bucket, given the first of their ends that does.
func (p *queryPlan) findEarliestStart(end int64) (int64, error) {
	// Later days may need finer buckets than the query's own, such as after a clock change by half an hour.
	later := window.Span{From: end - 1, To: max(p.resultSpan.To, p.grid.cutoffs[0]) + 1}
	spans, err := p.query.Spans(later)
	if err != nil {
		return 0, err
	}

	earliest, tierSpans := end, p.grid.tierSpans()
	for s, part := range evaluate.CutAtWeekParts(&p.query, spans, later) {
		if part != 0 && s.To < earliest { // very old data is followed by millions of parts
			continue
		}

		for _, t := range [...]int64{s.From, s.To} {
			if t == later.From || t == later.To || !p.grid.splitsBucket(t) {
				continue
			}

			// The bucket may have coarse values, or belong to a tier without a bound at this time of day.
			earliest = max(earliest, p.grid.alignOutward(window.Span{From: t, To: t + 1}).To)
			for _, kept := range tierSpans {
				if p.grid.tiers[kept.tier].Width.Floor(t) != t {
					earliest = max(earliest, kept.span.To)
				}
			}
		}
	}

	if p.query.Rolls() {
		earliest += reachSeconds(p.query)
	}
	return earliest, nil
}

// reachSeconds returns how far before the query's span its first sliding window may start. For a
// time zone other than UTC it adds a margin, because local days may be longer than 24 hours.
func reachSeconds(q window.Query) int64 {
	seconds := int64(q.Range / time.Second)
	if !q.Zone.IsUTC() {
		seconds += 2 * int64(window.Day)
	}
	return seconds
}
