package window

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// Limits of a query.
const (
	MaxQuantiles = 1000
	MaxPoints    = 11_000 // maximum number of steps, as in Prometheus
)

// Read is the consistency level of a query.
type Read uint8

const (
	// Linearizable results include everything that was acknowledged before the query.
	Linearizable Read = iota
	// Leader lets the leader serve a query without confirming that it still leads. A follower
	// treats such a query as Linearizable.
	Leader
	// Stale reads the local state of the member that receives the query.
	Stale
)

var readNames = [...]string{"linearizable", "leader", "stale"}

// String returns "linearizable", "leader" or "stale".
func (r Read) String() string { return enumName(readNames[:], int(r)) }

// ParseRead is the inverse of Read.String. The empty string is Linearizable.
func ParseRead(s string) (Read, error) {
	i, err := parseEnum("read", s, readNames[:])
	return Read(i), err
}

// Align determines how a query treats a span that begins or ends inside a bucket.
type Align uint8

const (
	// Outward widens the span to whole buckets. Answer.Span reports the widened span.
	Outward Align = iota
	// Strict rejects a span that is not aligned.
	Strict
)

var alignNames = [...]string{"outward", "strict"}

// String returns "outward" or "strict".
func (a Align) String() string { return enumName(alignNames[:], int(a)) }

// ParseAlign is the inverse of Align.String. The empty string is Outward.
func ParseAlign(s string) (Align, error) {
	i, err := parseEnum("align", s, alignNames[:])
	return Align(i), err
}

func enumName(names []string, i int) string {
	if i >= len(names) {
		return fmt.Sprintf("unknown(%d)", i)
	}
	return names[i]
}

func parseEnum(field, s string, names []string) (int, error) {
	if s == "" {
		return 0, nil
	}
	for i, n := range names {
		if s == n {
			return i, nil
		}
	}
	return 0, inputErrorf(field, ReasonUnknown, "%.40q is not one of %q", s, names)
}

// Query selects stored values and the estimates to compute from them. Only Metric is required; the
// zero value of every other field is its default.
type Query struct {
	// Metric is one metric, or the text of a Selector that matches several. Check makes it
	// canonical.
	Metric Metric
	// Span is the window; the zero Span is all time. A span that cuts a bucket is widened according
	// to Align, and Answer.Span reports the result.
	Span Span
	// Period gives the window as a day, week, month, quarter or year in Zone, instead of Span. Check sets Span to
	// it. Where old buckets are too wide, its ends move to midnight UTC; see Zone.
	Period CalendarPeriod
	// Hours restricts the window to times of the week, by the clocks of Zone. An entry has days, times or
	// both: "Mon-Fri 09:00-17:00", "Sat,Sun" or "22:00-06:00". Times across midnight belong to the day on
	// which they begin. The window has the times that any entry selects.
	//
	// The ends of Hours and Except are never moved. If one would split a stored bucket, the query is rejected
	// with ReasonNotAligned. The error's Limit is the earliest time for which they work, and its Message names
	// ends that work for this window.
	Hours []string
	// Except lists absolute spans to leave out of the window. Offset does not move them.
	Except []Span
	// Quantiles must each be in [0, 1]. The default is the median.
	Quantiles []float64
	// Nodes are node names, or patterns as in CompileNodes. The default is all nodes.
	Nodes []string
	// Exclude are names or patterns of nodes to omit from Nodes. The result is identical to one
	// where those nodes had sent no values.
	Exclude []string
	// NodeSyntax determines which elements of Nodes and Exclude are names, and which are patterns.
	NodeSyntax NodeSyntax
	// ByNode requests one result per node instead of one for all nodes together.
	ByNode bool
	// ByWeekday and ByHour request one result per day of the week, per hour of the day, or per combination, by the
	// clocks of Zone. Each has the values that its Result.WeekPart selects as an entry of Hours, and buckets that are
	// too wide are rejected likewise. They cannot be combined with ByNode, steps or weighted nodes.
	ByWeekday, ByHour bool `json:",omitzero"`
	// Vote selects whether every value or every node has equal weight. With PerNode, a node does
	// not gain influence by measuring more. PerNode applies only to quantiles, and cannot be
	// combined with ByNode.
	Vote Vote
	// MaxShare caps the share of all votes that one node may have. The values of a node above the
	// cap are weighted down equally. If the cap is at most 1 divided by the number of nodes, every
	// node has one vote. MaxShare applies only to quantiles, and cannot be combined with ByNode or
	// PerNode. Zero means no cap.
	MaxShare sketch.Billionths
	// GroupBy lists label names. The query returns one result per combination of their values,
	// instead of one for all metrics together. A missing label counts as the empty value.
	GroupBy []string
	// Step requests one result per step, and must be a multiple of the base width. Steps start at
	// multiples of Step in UTC, unless they follow Zone. Zero requests one result for the whole
	// span.
	Step time.Duration
	// CalendarStep requests one result per calendar week, month, quarter or year, instead of Step.
	CalendarStep CalendarStep
	// Zone is the time zone of Period and Hours, in which steps of a day or more begin at midnight. Old
	// buckets may be too wide for that, and their steps then begin at midnight UTC. Answer.UTCUntil reports
	// up to when.
	Zone Zone
	// DateOffsets marks ends of Span as dates: those at midnight by one of these UTC offsets, in seconds. Where old
	// buckets are too wide, they move like the ends of a Period, so that consecutive windows do not overlap.
	DateOffsets []int32 `json:",omitzero"`
	// Range requests sliding windows: each step's result covers a window of this length that ends
	// with the step. The last window ends with the span. Range requires steps, and must be a
	// multiple of the base width. Zero means that each result covers its own step.
	Range time.Duration
	// Offset moves the span into the past. Check applies it before aligning the span, and then
	// resets it to 0.
	Offset time.Duration
	// Quarantined selects only the quarantined values of the metric. Outliers, explanations and
	// exports of sketches reject it.
	Quarantined bool
	// Align determines whether a span that cuts a bucket is widened or rejected.
	Align Align
	// Read is the consistency level.
	Read Read
	// MaxStaleness limits the age of the state that a Stale query reads. Zero means no limit.
	MaxStaleness time.Duration

	// Method selects how a quantile between two values is computed.
	Method Method
	// Counts requests the number of values in each range.
	Counts []Range
	// Stats requests statistics such as the sum and the mean.
	Stats []Stat
	// Edges requests a histogram with these edges, which must ascend.
	Edges []sketch.Number
	// Bins requests a histogram with automatic, round edges, and sets its maximum number of bins.
	// The edges are chosen for each result. Bins cannot be combined with Edges.
	Bins int
	// BinScale selects the spacing of the edges for Bins.
	BinScale BinScale
	// Closed selects which edge belongs to a bin of the histogram.
	Closed Closed

	// OnlySeries, unless empty, lets a query with steps omit the results of all other series. Unlike Nodes or a
	// narrower selector, it changes neither the steps nor the span.
	OnlySeries []ResultSeries
}

// Check validates the query. It returns a copy with the span resolved at now, a canonical metric,
// and defaults filled in; the slices of q are not modified. base is the width of the finest tier.
//
// An error is an *InputError whose field is metric, from, to, last, period, hours, except, quantiles,
// nodes, exclude, node_syntax, vote, max_share, by, group_by, tz, step, range, offset, align, read,
// max_staleness, method, between, stats, edges, bins, bin_scale or closed.
//
// Under AutoNodes a malformed pattern such as a[1 passes, because it may be a name. The cluster
// rejects it if there is no such node. Use PatternNodes to reject it here.
//
// MaxPoints is not checked for a CalendarStep or a query of all time, whose number of steps depends on
// the data. Nor is MaxSpans for Hours. Only the cluster rejects Hours and Except that split a bucket,
// because only it knows which buckets are retained.
func (q Query) Check(now time.Time, base Width) (Query, error) {
	selector, err := ParseSelector(string(q.Metric))
	if err != nil {
		return Query{}, err
	}
	q.Metric = Metric(selector.String())
	if err = cmp.Or(q.checkGroupBy(), q.checkOnlySeries()); err != nil {
		return Query{}, err
	}
	if err = q.Zone.check(); err != nil {
		return Query{}, err
	}
	_, relative := q.Span.Relative()
	if err = q.resolvePeriod(now); err != nil {
		return Query{}, err
	}
	if err = q.resolveSpan(now); err != nil {
		return Query{}, err
	}
	if err = q.checkOmittedTime(); err != nil {
		return Query{}, err
	}
	if q.Quantiles, err = checkQuantiles(q.Quantiles); err != nil {
		return Query{}, err
	}
	if err = q.checkNodes(); err != nil {
		return Query{}, err
	}
	if err = q.checkVote(); err != nil {
		return Query{}, err
	}
	if err = cmp.Or(q.checkWeekParts(), q.checkCalendarStep(), q.checkStep(base)); err != nil {
		return Query{}, err
	}
	if err = q.checkSlidingWindow(base); err != nil {
		return Query{}, err
	}
	if err = q.checkAlign(base, relative); err != nil {
		return Query{}, err
	}
	if err = q.checkReadLevel(); err != nil {
		return Query{}, err
	}
	if err = q.checkDistributionFields(); err != nil {
		return Query{}, err
	}
	return q, nil
}

func (q Query) checkNodes() error {
	if _, err := q.NodeSyntax.checkNamesOrPatterns("nodes", q.Nodes); err != nil {
		return err
	}
	_, err := q.NodeSyntax.checkNamesOrPatterns("exclude", q.Exclude)
	return err
}

func checkQuantiles(qs []float64) ([]float64, error) {
	if len(qs) == 0 {
		return []float64{0.5}, nil
	}
	if len(qs) > MaxQuantiles {
		return nil, limitExceededError("quantiles", ReasonTooMany, len(qs), MaxQuantiles, "quantiles")
	}
	for i, q := range qs {
		field := fmt.Sprintf("quantiles[%d]", i)
		switch {
		case math.IsNaN(q) || math.IsInf(q, 0):
			return nil, inputErrorf(field, ReasonNotFinite, "%v is not a number in [0, 1]", q)
		case q < 0 || q > 1:
			e := inputErrorf(field, ReasonRange, "%v is outside [0, 1]", q)
			e.Limit = "0 to 1"
			if q >= 2 && q <= 100 {
				e.Message += fmt.Sprintf("; p%v is the quantile %.12g", q, q/100)
			}
			return nil, e
		}
	}
	return qs, nil
}

func (q Query) checkCalendarStep() error {
	switch {
	case !slices.Contains(querySteps, q.CalendarStep):
		return inputErrorf("step", ReasonUnknown, "%v is not one of %q", q.CalendarStep, querySteps[1:])
	case q.CalendarStep != 0 && q.Step != 0:
		return inputErrorf("step", ReasonConflict, "cannot be both a %s and %s", q.CalendarStep, FormatDuration(q.Step))
	}
	return nil
}

func (q Query) checkStep(base Width) error {
	if q.Step == 0 {
		return nil
	}
	if q.Step < 0 || q.Step%base.Duration() != 0 {
		e := inputErrorf("step", ReasonRange, "%s is not a positive multiple of %s, the finest bucket", FormatDuration(q.Step), base)
		e.Limit = base.String()
		return e
	}
	if q.Span.IsAll() {
		return nil
	}
	covered, step := q.Span.Outward(base), Width(q.Step/time.Second)
	if points := covered.Outward(step).Seconds() / int64(step); points > MaxPoints {
		return &InputError{
			Field: "step", Reason: ReasonTooMany, Limit: fmt.Sprint(MaxPoints),
			Message: fmt.Sprintf("%s makes %d points of %s, at most %d are allowed", FormatDuration(q.Step), points, q.Span, MaxPoints),
		}
	}
	return nil
}

func (q Query) checkAlign(base Width, relative bool) error {
	switch {
	case q.Align > Strict:
		return inputErrorf("align", ReasonUnknown, "%v is not one of %q", q.Align, alignNames)
	case q.Align == Outward || q.Span.Aligned(base):
		return nil
	case relative:
		return inputErrorf("last", ReasonNotAligned, `a window that ends now splits a bucket of %s; strict alignment requires "from" and "to"`, base)
	}
	field, t := "from", q.Span.From
	if base.Floor(t) == t {
		field, t = "to", q.Span.To
	}
	if q.Period != "" {
		field = "period"
	}

	wider := q.Span.Outward(base)
	return inputErrorf(field, ReasonNotAligned, "%s lies inside a bucket of %s; the window %s/%s would not split one",
		q.Zone.FormatTime(t), base, q.Zone.FormatTime(wider.From), q.Zone.FormatTime(wider.To))
}

func (q Query) checkReadLevel() error {
	switch {
	case q.Read > Stale:
		return inputErrorf("read", ReasonUnknown, "%v is not one of %q", q.Read, readNames)
	case q.MaxStaleness < 0:
		return inputErrorf("max_staleness", ReasonRange, "%s is negative", FormatDuration(q.MaxStaleness))
	case q.MaxStaleness > 0 && q.Read != Stale:
		return inputErrorf("max_staleness", ReasonConflict, "applies only to stale reads, but the read level is %s", q.Read)
	}
	return nil
}
