package slo_test

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
	_ "time/tzdata" // for machines without zone files

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/base/timetext"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// calendarZones change their clocks in the months before calendarNow. Havana repeats the first hour of November,
// Santiago skips a midnight, Beirut returns from midnight to the day before, and Lord Howe moves by 30 minutes.
var calendarZones = []string{
	"UTC", "Europe/Berlin", "America/Havana", "America/Santiago", "Asia/Beirut", "America/St_Johns",
	"Asia/Kolkata", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Chatham",
}

var calendarNow = time.Date(2027, time.January, 5, 12, 0, 0, 0, time.UTC)

const calendarDays = 161

// calendarOutcomes is the number of kinds of result that a run must have met.
const calendarOutcomes = 12

// calendarTiers retain all widths for the time since some of the clock changes, and only days before September.
func calendarTiers(scale int64) window.Tiers {
	var tiers window.Tiers
	for i, width := range []window.Width{window.TenSeconds, window.Minute, window.TenMinutes, window.Hour} {
		days := scale * []int64{10, 99, 111, 126}[i]
		tiers = append(tiers, window.Tier{Width: width, KeepNode: days * 3 / 4 * 86400, KeepFleet: days * 86400})
	}
	return append(tiers, window.Tier{Width: window.Day})
}

type timedValue struct {
	at    int64
	node  string
	value int64

	hasFailed bool
}

// calendarModel has the same values in one cluster, and divided between two behind a gateway.
type calendarModel struct {
	t            *testing.T
	random       *rand.Rand
	one, gateway *client.Client
	tiers        window.Tiers
	values       []timedValue // oldest first
	outcomes     map[string]int
}

func startCalendarModel(t *testing.T, seed uint64) *calendarModel {
	m := &calendarModel{t: t, random: rand.New(rand.NewPCG(seed, 2)), tiers: calendarTiers(1), outcomes: make(map[string]int)}
	time.Sleep(time.Until(calendarNow))

	var clusters []*clustertest.Cluster
	for _, tiers := range []window.Tiers{m.tiers, m.tiers, calendarTiers(3)} {
		clusters = append(clusters, startCluster(t, raftfsm.Options{Tiers: tiers, Precision: 7}))
	}

	outages := m.randomOutages()
	entries := make([][]*dmtv1.Entry, len(clusters))
	for at := calendarNow.Unix() - calendarDays*86400; at < calendarNow.Unix(); at += 60 * (1 + m.random.Int64N(50)) {
		v := timedValue{at: at, node: fmt.Sprint("n", m.random.IntN(3)), value: int64(1000 * math.Exp(m.random.NormFloat64()))}
		if spanset.Overlaps(outages[v.node], window.Span{From: at, To: at + 1}) {
			continue
		}
		metric := `lat{status="200"}`
		if v.hasFailed = m.random.IntN(10) == 0; v.hasFailed {
			metric = oneOf(m.random, `lat{status="503"}`, `lat{error_type="timeout"}`)
		}
		m.values = append(m.values, v)

		e := &dmtv1.Entry{Metric: metric, Node: v.node, Start: at, Sketch: sketchOf(t, 7, v.value)}
		for _, i := range []int{0, 1 + m.random.IntN(2)} {
			entries[i] = append(entries[i], e)
		}
	}
	for i, c := range clusters {
		batch := &dmtv1.Batch{Producer: bytes.Repeat([]byte{1}, api.ProducerBytes), Seq: 1, SeenMs: time.Now().UnixMilli(), Entries: entries[i]}
		res, err := c.Server(0).Ingest(t.Context(), &dmtv1.IngestRequest{Batches: []*dmtv1.Batch{batch}})
		if err != nil || res.GetResults()[0].GetRefusedCount() > 0 {
			t.Fatalf("ingest: %v, %v", res, err)
		}
	}
	time.Sleep(time.Minute) // for flushes and rollups

	m.one = clusters[0].Client()
	m.gateway = connectTo(t, startGateway(t, clusters[1:]...))
	return m
}

// referenceCalendar decides about one instant at a time, from the clocks of a time.Location alone.
type referenceCalendar struct {
	zone   *time.Location
	shifts []shift
	except []window.Span

	byWeekday, byHour bool
	onlyPart          int // see partAt; 0 selects all
}

// shift begins on each of several consecutive days.
type shift struct {
	firstDay       time.Weekday
	days           int
	start, minutes int // the start is in minutes after midnight
}

func (s shift) String() string {
	last, end := (s.firstDay+time.Weekday(s.days-1))%7, (s.start+s.minutes)%1440
	return fmt.Sprintf("%.3s-%.3s %02d:%02d-%02d:%02d", s.firstDay, last, s.start/60, s.start%60, end/60, end%60)
}

func (c referenceCalendar) selects(t int64) bool {
	if slices.ContainsFunc(c.except, func(s window.Span) bool { return s.From <= t && t < s.To }) {
		return false
	}

	if c.onlyPart != 0 && c.partAt(t) != c.onlyPart {
		return false
	}

	clock := time.Unix(t, 0).In(c.zone)
	hour, minute, _ := clock.Clock()
	return len(c.shifts) == 0 || slices.ContainsFunc(c.shifts, func(s shift) bool {
		day, sinceStart := int(clock.Weekday()-s.firstDay), hour*60+minute-s.start
		if sinceStart < 0 {
			day, sinceStart = day-1, sinceStart+1440
		}
		return (day+14)%7 < s.days && sinceStart < s.minutes
	})
}

// periodAt names the week, month, quarter or year that the clocks of a zone show.
func periodAt(t int64, unit window.CalendarStep, zone *time.Location) window.CalendarPeriod {
	clock := time.Unix(t, 0).In(zone)
	switch unit {
	case window.Monthly:
		return window.CalendarPeriod(clock.Format("2006-01"))
	case window.Quarterly:
		return window.CalendarPeriod(clock.Format("2006-Q") + string("111222333444"[clock.Month()-1]))
	case window.Yearly:
		return window.CalendarPeriod(clock.Format("2006"))
	}
	year, week := clock.ISOWeek()
	return window.CalendarPeriod(fmt.Sprintf("%d-W%02d", year, week))
}

// randomTime returns a time with values, on a minute, an hour or a day.
func (m *calendarModel) randomTime() int64 {
	days := oneOf[int64](m.random, 96, calendarDays)
	return oneOf(m.random, window.Minute, window.Hour, window.Day).Floor(calendarNow.Unix() - m.random.Int64N(days*86400))
}

func (m *calendarModel) randomQuery() (window.Query, referenceCalendar) {
	r := m.random
	zone, err := time.LoadLocation(oneOf(r, calendarZones...))
	if err != nil {
		m.t.Fatal(err)
	}
	c := referenceCalendar{zone: zone}
	q := window.Query{Metric: "lat{*}", Zone: window.ZoneOf(zone), Quantiles: []float64{0.5, 0.99}, Method: window.NearestRank}

	from := m.randomTime()
	switch r.IntN(8) {
	case 0:
	case 1:
		q.Span = window.Span{From: window.MinTime, To: from + 86400}
	case 2, 3, 4:
		q.Span = window.Span{From: from, To: from + 60 + 60*r.Int64N(70*1440)}
	default:
		q.Period = periodAt(from, oneOf(r, window.Weekly, window.Monthly, window.Quarterly), zone)
	}
	q.CalendarStep = oneOf(r, 0, 0, window.Weekly, window.Monthly, window.Quarterly, window.Yearly)
	if q.CalendarStep == 0 && q.Span.From != window.MinTime {
		q.Step = oneOf(r, 0, 0, 6*time.Hour, 24*time.Hour)
	}
	if q.HasSteps() && r.IntN(5) == 0 {
		q.Range = oneOf(r, 5*time.Hour, 9*24*time.Hour)
	}
	switch r.IntN(6) {
	case 0:
		q.ByNode = true
	case 1:
		q.Nodes = []string{"n1"}
	}

	for range oneOf(r, 0, 1, 1, 3) {
		grain := oneOf(r, 1, 15, 60, 60)
		s := shift{time.Weekday(r.IntN(7)), 1 + r.IntN(7), grain * r.IntN(1440/grain), grain * (1 + r.IntN(1440/grain-1))}
		c.shifts = append(c.shifts, s)
		q.Hours = append(q.Hours, s.String())
	}
	for range oneOf(r, 0, 0, 1, 4) {
		from := m.randomTime()
		c.except = append(c.except, window.Span{From: from, To: from + oneOf[int64](r, 60, 3600, 86400)*(1+r.Int64N(9))})
	}
	q.Except = c.except

	if !q.UsesCalendar() {
		return m.randomQuery()
	}
	return q, c
}

// maySplit reports whether t lies inside a retained bucket. It allows a day for the rounding of cutoffs.
func (m *calendarModel) maySplit(q window.Query, t int64) bool {
	for _, tier := range m.tiers {
		keep := tier.KeepFleet
		if q.ByNode || len(q.Nodes) > 0 {
			keep = tier.KeepNode
		}
		if keep == 0 || t > calendarNow.Unix()-keep+86400 {
			return t%int64(tier.Width) != 0
		}
	}
	return true
}

func (m *calendarModel) check(q window.Query, c referenceCalendar) {
	a, err := m.one.Query(m.t.Context(), q)
	merged, mergedErr := m.gateway.Query(m.t.Context(), q)

	if refused, ok := errors.AsType[*client.RefusedError](err); ok {
		if got, ok := errors.AsType[*client.RefusedError](mergedErr); !ok || got.Reason != refused.Reason || got.Limit != refused.Limit {
			m.t.Errorf("the gateway returns %v, want %v", mergedErr, err)
		}
		m.checkRejection(q, c, refused)
		return
	}
	if err != nil && !errors.Is(err, client.ErrNoData) || !errors.Is(mergedErr, err) {
		m.t.Errorf("the cluster returns %v, and the gateway %v", err, mergedErr)
		return
	}

	m.checkAnswer(q, c, a)
	m.checkAnswer(q, c, merged)
	if q.ByWeekPart() {
		m.checkWeekParts(m.one, q, a)
		m.checkWeekParts(m.gateway, q, merged)
	} else {
		m.checkReport(m.one, q, c)
		m.checkReport(m.gateway, q, c)
	}
	if merged.Span != a.Span || merged.UTCUntil != a.UTCUntil || len(merged.Results) != len(a.Results) {
		m.t.Errorf("the gateway has %d results in %v, and UTC days until %d; want %d, %v and %d",
			len(merged.Results), merged.Span, merged.UTCUntil, len(a.Results), a.Span, a.UTCUntil)
	}
}

// checkRejection wants an end of the selected time inside a bucket, and success from the time that the error names.
func (m *calendarModel) checkRejection(q window.Query, c referenceCalendar, refused *client.RefusedError) {
	m.outcomes["rejected"]++
	earliest, err := timetext.Parse(refused.Limit, calendarNow)
	if err != nil || refused.Reason != window.ReasonNotAligned || !q.OmitsTime() && !q.ByWeekPart() {
		m.t.Errorf("rejected with %+v", *refused)
		return
	}

	valid, _ := q.Check(calendarNow, 1) // the client has done so
	isJustified := false
	end := min(valid.Span.To, calendarNow.Unix()) + 86400
	reach := int64(q.Range / time.Second)
	if !q.Zone.IsUTC() {
		reach += 2 * 86400 // local days may be longer than 24 hours
	}
	for t := max(valid.Span.From-reach, m.values[0].at) - 86400; t < end && !isJustified; t += 60 {
		isEnd := c.selects(t) != c.selects(t-1) || c.partAt(t) != c.partAt(t-1) && c.selects(t)
		isJustified = isEnd && m.maySplit(q, t)
	}
	if !isJustified {
		m.t.Errorf("rejected with %v, although no bucket is split", refused)
	}

	q.Period = ""
	q.Span = window.Span{From: earliest, To: max(earliest+60, calendarNow.Unix())}
	a, err := m.one.Query(m.t.Context(), q)
	if err != nil && !errors.Is(err, client.ErrNoData) {
		m.t.Errorf("after %v, the query of %v fails with %v", refused, q.Span, err)
		return
	}
	m.checkAnswer(q, c, a)
}

// selected returns the values of a query in a span, oldest first.
func (m *calendarModel) selected(q window.Query, c referenceCalendar, node string, span window.Span) (values []timedValue) {
	first, _ := slices.BinarySearchFunc(m.values, span.From, func(v timedValue, t int64) int { return int(v.at - t) })
	for _, v := range m.values[first:] {
		if v.at >= span.To {
			break
		}
		isSelected := (node == window.AllNodes || v.node == node) && (len(q.Nodes) == 0 || v.node == q.Nodes[0])
		if isSelected && c.selects(v.at) {
			values = append(values, v)
		}
	}
	return values
}

func (m *calendarModel) selectedValues(q window.Query, c referenceCalendar, node string, span window.Span) (values []int64) {
	for _, v := range m.selected(q, c, node, span) {
		values = append(values, v.value)
	}
	slices.Sort(values)
	return values
}

// selectedSeconds relies on the selection being constant within each minute.
func (c referenceCalendar) selectedSeconds(span window.Span) (seconds int64) {
	for t := span.From; t < span.To; t = window.Minute.Floor(t) + 60 {
		if c.selects(t) {
			seconds += min(span.To, window.Minute.Floor(t)+60) - t
		}
	}
	return seconds
}

func (m *calendarModel) checkAnswer(q window.Query, c referenceCalendar, a window.Answer) {
	t := m.t
	if a.Zone != c.zone.String() || a.Calendar.Period != q.Period {
		t.Errorf("the result has the zone %q and the period %q", a.Zone, a.Calendar.Period)
	}
	if want := len(m.selectedValues(q, c, window.AllNodes, a.Span)); !q.Rolls() && a.Count() != uint64(want) {
		t.Errorf("the results have %d values of %v, want %d", a.Count(), a.Span, want)
	}
	m.checkSpan(q, c, a)

	for i, r := range a.Results {
		if q.ByWeekPart() && numberOfPart(r.WeekPart) <= c.onlyPart {
			t.Errorf("the part %q is out of order", r.WeekPart)
		}
		c.onlyPart = numberOfPart(r.WeekPart)

		values := m.selectedValues(q, c, r.Node, r.Span)
		if r.Count != uint64(len(values)) {
			t.Errorf("%v has %d values, want %d", r.Span, r.Count, len(values))
			return
		}
		for _, e := range r.Estimates {
			truth := sketch.Int(values[int(math.Ceil(e.Q*float64(len(values))))-1])
			if e.Lower.Cmp(truth) > 0 || e.Upper.Cmp(truth) < 0 {
				t.Errorf("%v has quantile %v in [%v, %v], want %v inside", r.Span, e.Q, e.Lower, e.Upper, truth)
			}
		}

		if i < 3 && (q.OmitsTime() || q.ByWeekPart()) && r.CoveredSeconds != c.selectedSeconds(r.Span) {
			t.Errorf("%v covers %d s, want %d", r.Span, r.CoveredSeconds, c.selectedSeconds(r.Span))
		}
		if q.CalendarStep != 0 && !q.Rolls() {
			m.checkStep(q, c, a, r.Span)
		}
	}
}

// checkSpan wants a period exactly, unless the result says otherwise, and any other window whole.
func (m *calendarModel) checkSpan(q window.Query, c referenceCalendar, a window.Answer) {
	if want := c.selectedSeconds(a.Span); a.Calendar.CoveredSeconds != want {
		m.t.Errorf("%v covers %d s, want %d", a.Span, a.Calendar.CoveredSeconds, want)
	}

	switch {
	case a.UTCUntil != 0:
		m.outcomes["UTC days"]++
	case q.OmitsTime():
		m.outcomes["exact with gaps"]++
	default:
		m.outcomes["exact"]++
	}

	if q.Period == "" {
		asked, _ := q.Span.At(calendarNow) // the span is valid
		wanted := m.selectedValues(q, c, window.AllNodes, asked)
		got := m.selectedValues(q, c, window.AllNodes, asked.Intersect(a.Span))
		mayLackSome := q.Rolls() || a.UTCUntil != 0 && !q.Span.IsAll()
		if len(got) != len(wanted) && !mayLackSome {
			m.t.Errorf("%v has %d of the %d values in %v", a.Span, len(got), len(wanted), asked)
		}
		return
	}

	unit := q.Period.Unit()
	m.checkBoundary(q, c, a, unit, a.Span.To)
	if !q.Rolls() {
		m.checkBoundary(q, c, a, unit, a.Span.From)
		m.checkLength(c, unit, a.Span, q.Period)
	}
}

func (m *calendarModel) checkStep(q window.Query, c referenceCalendar, a window.Answer, step window.Span) {
	for _, t := range []int64{step.From, step.To} {
		if t != a.Span.From && t != a.Span.To {
			m.checkBoundary(q, c, a, q.CalendarStep, t)
			m.outcomes["boundary of a "+q.CalendarStep.String()]++
		}
	}
	if step.Seconds() > 2*86400 {
		m.checkLength(c, q.CalendarStep, step, periodAt(step.From+86400, q.CalendarStep, c.zone))
	}
}

// checkLength wants all but the outermost days of a span in one period.
func (m *calendarModel) checkLength(c referenceCalendar, unit window.CalendarStep, s window.Span, want window.CalendarPeriod) {
	if periodAt(s.From+86400, unit, c.zone) != want || periodAt(s.To-86400, unit, c.zone) != want {
		m.t.Errorf("%v is not within %s", s, want)
	}
}

// checkBoundary wants the start of a local step at t. That of UTC is allowed if the result says so, and
// the local one splits a bucket.
func (m *calendarModel) checkBoundary(q window.Query, c referenceCalendar, a window.Answer, unit window.CalendarStep, t int64) {
	beginsIn := func(zone *time.Location) bool { return periodAt(t, unit, zone) != periodAt(t-1, unit, zone) }
	if beginsIn(c.zone) {
		return
	}

	_, offset := time.Unix(t, 0).In(c.zone).Zone()
	if !beginsIn(time.UTC) || t > a.UTCUntil || !m.maySplit(q, t-int64(offset)) {
		m.t.Errorf("a %v begins at %s, with UTC days until %s", unit, window.FormatTime(t), window.FormatTime(a.UTCUntil))
	}
}

func TestCalendar_AgreesWithRawValuesAndClocks(t *testing.T) {
	t.Parallel()
	seed, queries := testenv.Seed(t), testenv.Rounds(30, 500)
	inBubble(t, func(t *testing.T) {
		m := startCalendarModel(t, seed)
		for i := 0; i < queries || len(m.outcomes) < calendarOutcomes && i < 3000; i++ {
			q, c := m.randomQuery()
			m.check(q, c)
			if t.Failed() {
				q.Zone.Offsets = nil
				t.Fatalf("the query was %+v", q)
			}
		}

		if len(m.outcomes) < calendarOutcomes {
			t.Errorf("the outcomes were only %v", m.outcomes)
		}
		m.checkRandomWeeks(testenv.Rounds(10, 40))
	})
}
