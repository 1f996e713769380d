package api

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// The fields of window.Query are copied by hand into several request messages. To add a field, give it an example
// here, and then either copy it into each message, or list it as rejected or ignored there.

var fieldsNow = time.Date(2026, 3, 4, 12, 0, 0, 0, time.UTC)

// fieldExample is a valid value of a field that is not its default.
type fieldExample struct {
	value any
	needs window.Query // the other fields without which the value is invalid, or has no effect
}

var fieldExamples = map[string]fieldExample{
	"Metric":       {value: window.Metric(`other{route="/"}`)},
	"Span":         {value: window.Last(time.Minute)},
	"Quantiles":    {value: []float64{0.99}},
	"Nodes":        {value: []string{"web-*"}},
	"Exclude":      {value: []string{"web-1"}},
	"NodeSyntax":   {value: window.PatternNodes},
	"ByNode":       {value: true},
	"ByWeekday":    {value: true},
	"ByHour":       {value: true},
	"Vote":         {value: window.PerNode},
	"MaxShare":     {value: sketch.Whole / 4},
	"GroupBy":      {value: []string{"route"}},
	"Step":         {value: time.Minute},
	"Zone":         {window.Zone{Name: "+01:00", Offsets: []window.Offset{{Seconds: 3600}}}, window.Query{Step: 24 * time.Hour}},
	"DateOffsets":  {value: []int32{3600}},
	"Period":       {value: window.CalendarPeriod("last-month")},
	"Hours":        {value: []string{"Mon-Fri 09:00-17:00"}},
	"Except":       {value: []window.Span{{From: 600, To: 1200}}},
	"CalendarStep": {value: window.Monthly},
	"Range":        {5 * time.Minute, window.Query{Step: time.Minute}},
	"Offset":       {value: time.Hour},
	"Quarantined":  {value: true},
	"Align":        {value: window.Strict},
	"Read":         {value: window.Stale},
	"MaxStaleness": {time.Minute, window.Query{Read: window.Stale}},
	"Method":       {value: window.NearestRank},
	"Counts":       {value: []window.Range{window.AtMost(sketch.Inf(1))}},
	"Stats":        {value: []window.Stat{{Kind: window.Mean}}},
	"Edges":        {value: []sketch.Number{sketch.Int(1), sketch.Int(2)}},
	"Bins":         {value: 10},
	"BinScale":     {window.LogBins, window.Query{Bins: 10}},
	"Closed":       {window.ClosedRight, window.Query{Bins: 10}},
	"OnlySeries":   {[]window.ResultSeries{{Node: "web-1"}}, window.Query{Step: time.Minute, ByNode: true}},
}

// queryRequestType is a message that carries a window.Query. The fields that it does not list must survive.
type queryRequestType struct {
	name string
	// send validates a query as the client does, and returns the validated query of the member.
	send              func(*testing.T, window.Query) (window.Query, error)
	rejected, ignored string // names of fields
	sendsPeriodAsSpan bool

	// ignoredIn names the doc comments that list the ignored fields, and usedIn those that list all others.
	ignoredIn, usedIn []string
}

var queryRequestTypes = []queryRequestType{
	{name: "QueryRequest", send: sendAsQuery}, // also of streams, distributions and "dmt diff"
	{name: "WatchRequest", send: sendAsWatch},
	{name: "ReadRequest", send: sendAsPart},
	{
		name: "OutliersRequest", send: sendAsOutliers, sendsPeriodAsSpan: true,
		rejected:  "Hours Except Quantiles ByNode ByWeekday ByHour Vote MaxShare GroupBy Step CalendarStep Range Counts Stats Edges Bins BinScale Closed OnlySeries Quarantined Method",
		ignored:   "Zone",
		ignoredIn: []string{"client.Outliers", "window.OutliersQuery"},
	},
	{
		name: "ExplainRequest", send: sendAsExplain, sendsPeriodAsSpan: true,
		rejected:  "Hours Except ByNode ByWeekday ByHour GroupBy Step CalendarStep Range Counts Stats Edges Bins BinScale Closed OnlySeries Quarantined Align Method",
		ignored:   "Zone",
		ignoredIn: []string{"client.Explain", "window.ExplainQuery"},
	},
	{
		name: "SketchesRequest", send: sendAsSketches, sendsPeriodAsSpan: true,
		rejected: "Hours Except Quarantined",
		ignored:  "Quantiles ByNode ByWeekday ByHour Vote MaxShare GroupBy Step CalendarStep Zone Range Method Counts Stats Edges Bins BinScale Closed OnlySeries",
		usedIn:   []string{"client.Sketches"},
	},
}

// overTheWire returns a copy of m that has been encoded and decoded.
func overTheWire[M proto.Message](t *testing.T, m M) M {
	t.Helper()
	encoded, err := proto.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}

	received := m.ProtoReflect().New().Interface().(M)
	if err := proto.Unmarshal(encoded, received); err != nil {
		t.Fatal(err)
	}
	return received
}

// sendChecked validates q, converts it there and back, and validates the result.
func sendChecked[Q interface {
	Check(time.Time, window.Width) (Q, error)
}](q Q, convert func() (Q, error)) (Q, error) {
	if _, err := q.Check(fieldsNow, 1); err != nil {
		return q, err
	}

	received, err := convert()
	if err != nil {
		return q, err
	}
	return received.Check(fieldsNow, 1)
}

func sendAsQuery(t *testing.T, q window.Query) (window.Query, error) {
	return sendChecked(q, func() (window.Query, error) {
		return QueryFromProto(overTheWire(t, QueryToProto(q)), fieldsNow)
	})
}

func sendAsWatch(t *testing.T, q window.Query) (window.Query, error) {
	return sendChecked(q, func() (window.Query, error) {
		request := &dmtv1.WatchRequest{Query: QueryToProto(q)}
		return QueryFromProto(overTheWire(t, request).GetQuery(), fieldsNow)
	})
}

// sendAsPart sends a query to a gateway, which passes its validated form on to a member.
func sendAsPart(t *testing.T, q window.Query) (window.Query, error) {
	q, err := sendAsQuery(t, q)
	if err != nil {
		return q, err
	}

	return sendChecked(q, func() (window.Query, error) {
		request := &dmtv1.ReadRequest{Query: QueryToProto(q)}
		return QueryFromProto(overTheWire(t, request).GetQuery(), fieldsNow)
	})
}

func sendAsOutliers(t *testing.T, q window.Query) (window.Query, error) {
	sent := window.OutliersQuery{Query: q}
	received, err := sendChecked(sent, func() (window.OutliersQuery, error) {
		return OutliersFromProto(overTheWire(t, OutliersToProto(sent, fieldsNow)), fieldsNow)
	})
	if err != nil {
		return q, err
	}
	return received.Query.Check(fieldsNow, 1) // restores the default quantile, which the other types keep
}

func sendAsExplain(t *testing.T, q window.Query) (window.Query, error) {
	sent := window.ExplainQuery{Query: q}
	received, err := sendChecked(sent, func() (window.ExplainQuery, error) {
		return ExplainFromProto(overTheWire(t, ExplainToProto(sent, fieldsNow)), fieldsNow)
	})
	return received.Query, err
}

func sendAsSketches(t *testing.T, q window.Query) (window.Query, error) {
	return sendChecked(q, func() (window.Query, error) {
		request, err := SketchesToProto(q, fieldsNow)
		if err != nil {
			return q, err
		}
		return SketchesFromProto(overTheWire(t, request), fieldsNow)
	})
}

func queryFieldNames() (names []string) {
	for field := range reflect.TypeFor[window.Query]().Fields() {
		names = append(names, field.Name)
	}
	return names
}

// queriesAround returns two queries with the given other fields, which differ only in the field.
func queriesAround(field string, others window.Query) (without, with window.Query) {
	without = others
	without.Metric = "m"
	without.Span = window.Between(fieldsNow.Add(-time.Hour), fieldsNow)

	with = without
	if field == "Period" {
		with.Span = window.Span{}
	}
	reflect.ValueOf(&with).Elem().FieldByName(field).Set(reflect.ValueOf(fieldExamples[field].value))
	return without, with
}

// fateOf returns "survives", "is rejected", "is ignored" or "is altered".
func (r queryRequestType) fateOf(t *testing.T, field string) string {
	t.Helper()
	without, with := queriesAround(field, fieldExamples[field].needs)
	if _, err := r.send(t, without); err != nil { // a rejection of the other fields says nothing about this one
		without, with = queriesAround(field, window.Query{})
	}

	gotWithout, err := r.send(t, without)
	if err != nil {
		t.Fatalf("%s rejects %+v: %v", r.name, without, err)
	}
	got, err := r.send(t, with)
	if err != nil {
		return "is rejected"
	}
	want, _ := with.Check(fieldsNow, 1) // send has checked it
	if got.Period == "" && r.sendsPeriodAsSpan {
		want.Period = ""
	}

	switch {
	case reflect.DeepEqual(got, gotWithout):
		return "is ignored"
	case reflect.DeepEqual(got, want):
		return "survives"
	}
	return "is altered"
}

func TestQueryFields_SurviveOrAreRejectedOrIgnored(t *testing.T) {
	for _, field := range queryFieldNames() {
		if _, ok := fieldExamples[field]; !ok {
			t.Errorf("window.Query.%s has no entry in fieldExamples", field)
			continue
		}

		for _, r := range queryRequestTypes {
			want := "survives"
			if slices.Contains(strings.Fields(r.rejected), field) {
				want = "is rejected"
			} else if slices.Contains(strings.Fields(r.ignored), field) {
				want = "is ignored"
			}

			if got := r.fateOf(t, field); got != want {
				t.Errorf("in a %s, window.Query.%s %s; want that it %s", r.name, field, got, want)
			}
		}
	}
}

// docOf returns the doc comment of a method, or of the first field of a struct. symbol is DIRECTORY.NAME.
func docOf(t *testing.T, symbol string) (doc string) {
	t.Helper()
	dir, name, _ := strings.Cut(symbol, ".")
	paths, _ := filepath.Glob(filepath.Join("..", "..", dir, "*.go")) // the pattern is valid

	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}

		for node := range ast.Preorder(file) {
			if f, ok := node.(*ast.FuncDecl); ok && f.Name.Name == name {
				doc += f.Doc.Text()
			}
			if spec, ok := node.(*ast.TypeSpec); ok && spec.Name.Name == name {
				doc += spec.Type.(*ast.StructType).Fields.List[0].Doc.Text()
			}
		}
	}
	return doc
}

// fieldsNamedAfter returns the fields of window.Query that a text names between a phrase and the end of its sentence.
func fieldsNamedAfter(text, phrase string) []string {
	_, rest, _ := strings.Cut(strings.Join(strings.Fields(text), " "), phrase)
	sentence, _, _ := strings.Cut(rest, ".")
	words := regexp.MustCompile(`\w+`).FindAllString(sentence, -1)

	return slices.DeleteFunc(queryFieldNames(), func(name string) bool { return !slices.Contains(words, name) })
}

func TestQueryFields_IgnoredOnesAreDocumented(t *testing.T) {
	for _, r := range queryRequestTypes {
		var ignored, used []string
		for _, field := range queryFieldNames() {
			if slices.Contains(strings.Fields(r.ignored), field) {
				ignored = append(ignored, field)
			} else if !slices.Contains(strings.Fields(r.rejected), field) {
				used = append(used, field)
			}
		}

		if len(ignored) > 0 && len(r.ignoredIn)+len(r.usedIn) == 0 {
			t.Errorf("%s ignores %v, but names no doc comment that says so", r.name, ignored)
		}
		for _, symbol := range r.ignoredIn {
			if got := fieldsNamedAfter(docOf(t, symbol), "ignores"); !slices.Equal(got, ignored) {
				t.Errorf("the doc comment of %s says that it ignores %v, want %v", symbol, got, ignored)
			}
		}
		for _, symbol := range r.usedIn {
			if got := fieldsNamedAfter(docOf(t, symbol), "uses only"); !slices.Equal(got, used) {
				t.Errorf("the doc comment of %s says that it uses only %v, want %v", symbol, got, used)
			}
		}
	}
}
