package datafile

import (
	"strings"
	"testing"
	"unsafe"
)

var withCounts = Options{CountColumn: "count"}

func TestRead_CountsInEveryFormat(t *testing.T) {
	f := func(text string, o Options) {
		t.Helper()
		wantRows(t, text, o, "1795428000 a 12 x3")
	}
	f("time,node,value,count\n1795428000,a,12,3\n", withCounts)
	f("Count\tTime\tHost\tms\n3\t1795428000\ta\t12\n", withCounts)
	f("time node ms count\n1795428000 a 12 3\n", withCounts)
	f("time,node,ms,count(*)\n1795428000,a,12,3\n", withCounts)
	f("time,node,ms,count\n1795428000,a,12,3\n", Options{CountColumn: "4"})
	f("time,node,ms,value\n1795428000,a,12,3\n", Options{CountColumn: "value"})
	f("1795428000,a,3,12\n", Options{CountColumn: "3"})
	f(`{"time":1795428000,"node":"a","ms":12,"count":3}`, withCounts)
	f(`{"time":1795428000,"node":"a","ms":12,"data":{"n":"3"}}`, Options{CountColumn: "data.n"})
	f(`10.0.0.1 - - [23/Nov/2026:10:00:00 +0000] "GET / HTTP/1.1" 200 5 "-" "curl" rt=12 count=3`, Options{CountColumn: "count", Node: "a"})

	// A key that the first rows lack is still a column.
	early := strings.Repeat(`{"time":1795428000,"node":"b","value":1}`+"\n", kindSampleRows)
	f(early+`{"time":1795428000,"node":"a","value":12,"hits":3}`, Options{CountColumn: "hits", Where: []string{"node=a"}})
}

func TestRead_CountSpellings(t *testing.T) {
	f := func(value, count string, want ...string) {
		t.Helper()
		wantRows(t, "time;node;value;count\n1795428000;a;"+value+";"+count+"\n", withCounts, want...)
	}
	for _, thousand := range []string{
		"1000", " 1000 ", "+1000", "1e3", "1.0E+03", "1000.0", "1000,00", "1 000", "1\u00a0000", "1'000", "1,000.0",
	} {
		f("7", thousand, "1795428000 a 7 x1000")
	}
	f("7.5", "1,000", "1795428000 a 7.5 x1000")
	f("7,5", "1.000", "1795428000 a 7.5 x1000")
	f("7.5", "1.000", "1795428000 a 7.5 x1")
	f("7", "1099511627776", "1795428000 a 7 x1099511627776")
	f("7", "0")
	f("NaN", "0.0")

	for _, invalid := range []string{
		"", "n/a", "-1", "2.5", "1e-3", "many", "3 ms", "5k", "0x10", "1099511627777", "1e30", "1e999", "18446744073709551617",
	} {
		f("7", invalid, "rejected 2")
	}
	f("7.5", "1.234", "rejected 2")

	wantError(t, "time,node,value,count\n1795428000,a,7,1.000\n", withCounts, "count 1.000 could have a decimal mark")
	wantError(t, "time,node,value,count\n1795428000,a,7,\"1,000\"\n", withCounts, "--decimal")
	wantRows(t, `{"time":1795428000,"node":"a","value":7,"count":3.000}`, withCounts, "1795428000 a 7 x3")
	wantRows(t, "time;node;value;count\n1795428000;a;7;1.000\n1795428000;a;8;2.000.000\n", withCounts,
		"1795428000 a 7 x1000", "1795428000 a 8 x2000000")
	wantWarning(t, "time;node;value;count\n1795428000;a;7;1.000\n", Options{CountColumn: "count", Decimal: "comma"}, "")

	// Without quotes, the separator of thousands splits the count.
	wantRows(t, "time,node,value,count,note\n1795428000,a,7,2,x\n1795428000,a,7,1,500,\n", withCounts, "1795428000 a 7 x2", "rejected 3")
}

func TestRead_CountColumnHasNoOtherRole(t *testing.T) {
	const text = "time,node,value,count\n1795428000,a,12,3\n"
	wantError(t, text, Options{CountColumn: "count", ValueColumn: "4"}, "is the value and cannot also be the count")
	wantError(t, text, Options{CountColumn: "count", NodeColumn: "count"}, "is the node")
	wantError(t, text, Options{CountColumn: "time", TimeColumn: "time"}, "is the time")
	wantError(t, text, Options{CountColumn: "count", LabelColumns: []string{"count"}, Metric: "m"}, "is a label")
	wantError(t, text, Options{CountColumn: "count", Wide: true}, "not a column for each node")
	wantError(t, text, Options{CountColumn: "hits"}, `--count-column: no column "hits"`)
	wantError(t, "time,web-1,web-2,count\n1795428000,1,2,3\n", withCounts, "not a column for each node")
	wantError(t, "time,node,count\n1795428000,a,3\n", withCounts, "no column for the value")
	wantError(t, `{"metric":"m","start":"","sketch":"","count":"3"}`, withCounts, "written by dmt export")
}

func TestRead_CountsBelowLaterHeader(t *testing.T) {
	const first = "time,node,value,count\n1795428000,a,1,3\n"
	wantRows(t, first+"count,time,node,value\n5,1795428000,a,2\n", withCounts, "1795428000 a 1 x3", "1795428000 a 2 x5")
	wantRows(t, first+"time,node,value,bytes\n1795428000,a,2,5\n", withCounts, "1795428000 a 1 x3", "rejected 3", "rejected 4")
}

func TestRead_RejectedRowsKeepTheirCounts(t *testing.T) {
	f, err := Open("-", strings.NewReader("time,node,value,count\n1795428000,a,1,3\n"), withCounts)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	wantRows(t, f.rejectedFileHeader("")+"1795428000,a,2,5\n", Options{}, "1795428000 a 2 x5")
}

func TestRead_RefusesAnUnusedCountColumn(t *testing.T) {
	f := func(text string, o Options, column string) {
		t.Helper()
		if column != "" {
			wantError(t, text, o, "use --count-column "+column+", or --count-column none")
			o.CountColumn = noColumn
		}
		wantWarning(t, text, o, "")
	}
	const text = "time,node,value,count\n1795428000,a,12,3\n"
	f(text, Options{}, "count")
	f("time\tnode\tvalue\tSampleCount\n1795428000\ta\t12\t3\n", Options{}, "SampleCount")
	f(strings.Repeat(`{"time":1795428000,"node":"a","value":12,"data":{"weight":3}}`+"\n", 2), Options{}, "data.weight")
	f("time,node,value\n1795428000,a,12\n"+text, Options{}, "count")
	f(text+"time,node,value\n1795428000,a,12\n", Options{}, "count")
	f(csvTable("time,node,value,n", "a,1,1.000", "a,2,1.000"), Options{}, "n")

	// A histogram may be in any order.
	f("time,node,value,requests\n1795428000,a,10,30\n1795428000,b,10,7\n1795428000,a,50,9\n", Options{}, "requests")
	f("time,node,value,requests\n1795428000,a,50,30\n1795428060,a,50,7\n1795428000,a,10,9\n", Options{}, "requests")
	f("date,node,value,requests\n2026-11-23,a,50,30\n2026-11-23,a,10,7\n", Options{}, "requests")
	f("date,node,value,weight\n2026-11-23,a,10,30\n2026-11-23,a,50,7\n", Options{}, "weight")
	f("time,node,value,weight\n1795428000,a,50,30\n1795428000,a,10,7\n", Options{}, "weight")

	// Other measurements, and the numbers of the rows.
	f("time,node,value,requests\n1795428000,a,12,30\n1795428060,a,12,50\n", Options{}, "")
	f("date,node,value,weight\n2026-11-23,a,50,30\n2026-11-23,a,10,7\n", Options{}, "")
	f("time,node,url,value,hits\n1795428000,a,x,1,30\n1795428000,a,y,2,7\n", Options{LabelColumns: []string{"url"}, Metric: "m"}, "")
	f(csvTable("time,node,value,weight", "a,1,72.5", "a,2,80"), Options{}, "")
	f(csvTable("time,node,value,n", "a,1,1", "a,2,2", "a,2,3"), Options{}, "")

	f(text, withCounts, "")
	f(text, Options{CountColumn: "none"}, "")
	f(text, Options{ValueColumn: "count"}, "")
	f(text, Options{NodeColumn: "count"}, "")
	f(text, Options{LabelColumns: []string{"count"}, Metric: "m"}, "")
	f("#unit=none\n"+text, Options{}, "")
	f("time,node,count\n1795428000,a,3\n", Options{}, "")
	f("time,node,value,count\n1795428000,a,12,1\n1795428000,a,12,1.0\n", Options{}, "")
	f("time,sum,count\n1795428000,12,3\n", Options{Wide: true}, "")
	f("time,node,value,retry_count\n1795428000,a,12,3\n", Options{}, "")
	f("time,node,value,frequency\n1795428000,a,12,daily\n", Options{}, "")
}

// A node is a part of its line, which may be thousands of times as long.
func TestCountWatcher_KeepsNoLine(t *testing.T) {
	cells := strings.Split("host,3", ",")
	w := countWatcher{candidates: []countCandidate{{index: 1}}}
	w.addRow(&Row{Node: cells[0]}, cells)

	for group := range w.lastValueByGroup {
		if unsafe.StringData(group.node) == unsafe.StringData(cells[0]) {
			t.Errorf("group %v shares the memory of its line", group)
		}
	}
}
