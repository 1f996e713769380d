package datafile

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/gzip"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	local := *time.UTC // a copy, because the reader distinguishes time.UTC from time.Local by pointer
	time.Local = &local
	m.Run()
}

// readAll reads a whole stream. It returns each row as "unix node value", followed by "xCOUNT" if it
// has a count, and each rejected row as "rejected LINE". It also returns the format description,
// followed by the warnings.
func readAll(in io.Reader, o Options) (rows []string, form string, err error) {
	f, err := Open("-", in, o)
	if err != nil {
		return nil, "", err
	}
	defer f.Close()
	r, err := f.Rows(io.Discard)
	if err != nil {
		return nil, "", err
	}
	defer r.Close()
	for {
		row, err := r.Read()
		refused := (*RejectedRow)(nil)
		switch {
		case errors.Is(err, io.EOF):
			return rows, strings.Join(append([]string{r.DescribeFormat()}, r.Warnings()...), "\nwarning: "), nil
		case errors.As(err, &refused):
			rows = append(rows, fmt.Sprintf("rejected %d", refused.Line))
		case err != nil:
			return rows, r.DescribeFormat(), err
		case row.Count > 0:
			rows = append(rows, fmt.Sprintf("%d %s %v x%d", row.Unix, row.Node, row.Value, row.Count))
		default:
			rows = append(rows, strings.TrimSpace(fmt.Sprintf("%d %s %v %s", row.Unix, row.Node, row.Value, row.Metric)))
		}
	}
}

// twoRows are the rows that most of the test files contain, at 2026-11-23T10:00:00Z and a minute
// later.
var twoRows = []string{"1795428000 web-1 12.5", "1795428060 web-2 7"}

func wantRows(t *testing.T, text string, o Options, want ...string) {
	t.Helper()
	got, _, err := readAll(strings.NewReader(text), o)
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%.200q gives\n%q, %v; want\n%q", text, got, err, want)
	}
}

// wantError checks that reading text fails with a short error that contains advice.
func wantError(t *testing.T, text string, o Options, advice string) {
	t.Helper()
	rows, form, err := readAll(strings.NewReader(text), o)
	if err == nil || !strings.Contains(err.Error(), advice) || len(err.Error()) > maxErrorBytes {
		t.Errorf("%.200q gives %q (%s), %.3000v; want a short error with %q", text, rows, form, err, advice)
	}
}

// maxErrorBytes is the length limit for an error about an ASCII file.
const maxErrorBytes = 2000

// wantWarning checks that text is read with a warning that contains want. If want is "", there must
// be no warning.
func wantWarning(t *testing.T, text string, o Options, want string) {
	t.Helper()
	_, form, err := readAll(strings.NewReader(text), o)
	_, warnings, _ := strings.Cut(form, "\nwarning: ")
	if err != nil || !strings.Contains(warnings, want) || want == "" && warnings != "" {
		t.Errorf("%.200q gives the warnings %q, %v; want %q", text, warnings, err, want)
	}
}

func TestRead_SameTableInEveryFormat(t *testing.T) {
	f := func(text string) {
		t.Helper()
		wantRows(t, text, Options{}, twoRows...)
	}
	f("timestamp,node,value\n1795428000,web-1,12.5\n1795428060,web-2,7\n")
	f("\ufefftimestamp,node,value\r\n1795428000,web-1,12.5\r\n\r\n1795428060,web-2,7")
	f("timestamp,node,value\r1795428000,web-1,12.5\r1795428060,web-2,7\r")
	f("Timestamp; Node; Value\n1795428000; web-1; 12,5\n1795428060; web-2; 7\n")
	f("value\thost\ttime\textra\n12.5\tweb-1\t1795428000\tx\n7\tweb-2\t1795428060\t\"a\tb\"\n")
	f("ts|instance|latency_ms\n1795428000|web-1|12.5\n1795428060|web-2|7\n")
	f("| time | node | value |\n|---|---|---|\n| 1795428000 | web-1 | 12.5 |\n| 1795428060 | web-2 | 7 |\n")
	f("sep=;\ntimestamp;node;value\n1795428000;web-1;12.5\n1795428060;web-2;7\n")
	f("Response times\nFrom,2026-11-23\n\n# exported\ntime,node,value\n,,ms\n1795428000,web-1,12.5\n,,\n# half\n1795428060,web-2,7\n")
	f("1795428000,web-1,12.5\n1795428060,web-2,7\n")
	f("web-1;2026-11-23 10:00:00;12,5\nweb-2;2026-11-23 10:01:00;7\n")
	f("time,node,comment,value\n1795428000,web-1,\"first\nsecond, \"\"third\"\"\",12.5\n1795428060,\"web-2\",,7\n")
	f("date,time,host,value\n2026-11-23,10:00:00,web-1,12.5\n2026-11-23,10:01:00,web-2,7\n")
	f("timestamp,node,value\n1795428000,web-1,12.5\nvalue,timestamp,node\n7,1795428060,web-2\n")
	f("timestamp,node,value\n1795428000,web-1,12.5,\n1795428060,web-2,7,,\n")
	f("# hostname;interval;timestamp;value\nweb-1;60;2026-11-23 10:00:00 UTC;12.5\nweb-2;60;2026-11-23 10:01:00 UTC;7\n")
	f(`{"time":"2026-11-23T10:00:00Z","host":"web-1","value":12.5}` + "\n" + `{"value":7,"host":"web-2","more":{"a":[1]},"time":1795428060}`)
	f("#group,false,false,true\n#datatype,string,long,string\n#default,_result,,\n,result,table,_time,_value,host\n,,0,2026-11-23T10:00:00Z,12.5,web-1\n\n" +
		"#group,false,false,true\n,result,table,_value,_time,host\n,,1,7,2026-11-23T10:01:00Z,web-2\n")

	f("Start,2026-11-23 10:00\nEnd,2026-11-23 10:02\ntime,node,value\n1795428000,web-1,12.5\n1795428060,web-2,7\n")
	f("Series;Time;Value\nweb-1;2026-11-23T10:00:00+00:00;12.5\nweb-2;2026-11-23T10:01:00+00:00;7\n")

	f("time  node   value\n1795428000 web-1   12.5\n1795428060 web-2    7\n")
	f("web-1 12.5 1795428000\nweb-2 7 1795428060\n")
	f("\ufefftimestamp,node,value\n1795428000,web-1,12.5\n\ufeffvalue,timestamp,node\n7,1795428060,web-2\n")
	// a spreadsheet opened the file as one column and saved it
	f("\"time,node,value\"\n\"1795428000,web-1,\"\"12,5\"\"\"\n\"1795428060,web-2,7\"\n")
	f("timestamp,node,value\n1795428000,web-1\x00\x00,12.5\x00\n1795428060,web-2 ,７\n")

	f("time,node,value\n1795428000,web-1,12.5 ms\n1795428060,web-2,7ms\n")
	f("id,created_at,server,state,duration_ms\n,,,,ms\n7,2026-11-23 10:00:00,web-1,ok,12.5\n8,2026-11-23 10:01:00,web-2,ok,7\n")
	f("// exported\n" + `{"time":1795428000,"host":"web-1","value":12.5}` + "\n" + `{"time":1795428060,"host":"web-2","value":7}` + "\n```")

	// Wide files, with column names as Grafana and Prometheus write them.
	f("\"Time\",\"web-1\",\"web-2\"\n1795428000000,12.5,\n1795428060000,,7\n")
	f(",web-1,web-2\n2026-11-23 10:00:00,12.5,\n2026-11-23 10:01:00,,7.0\n")
	f("Time,\"up{instance=\"\"web-1\"\",job=\"\"a\"\"}\",\"up{instance=\"\"web-2\"\",job=\"\"a\"\"}\"\n2026-11-23 10:00:00,12.5,NaN\n2026-11-23 10:01:00,null,7\n")
	f("Zeit;web-1;web-2\n23.11.2026 10:00;12,5;N/A\n23.11.2026 10:01;-;7\n")
	f("\"(PDH-CSV 4.0) (UTC)(0)\",\"\\\\web-1\\Memory\\Pages/sec\",\"\\\\web-2\\Memory\\Pages/sec\"\n\"11/23/2026 10:00:00.123\",\"12.5\",\" \"\n\"11/23/2026 10:01:00.123\",\" \",\"7\"\n")
}

// An unquoted comma in a number shifts the following cells. An empty last column must not hide
// that.
func TestRead_NumberSplitAtItsComma(t *testing.T) {
	f := func(header, split, whole string) {
		t.Helper()
		wantRows(t, header+"\n1795428000,"+split+"\n1795428060,"+whole, Options{}, "rejected 2", twoRows[1])
	}
	f("time,node,value,note", "web-1,12,5,", "web-2,7,")
	f("time,node,value,", "web-1,-12,5,", "web-2,7,,")
	f("time,node,value,note,more", "web-1,1,234.5,,", "web-2,7,,")
	f("time,node,value,note", "web-1,1.234,5,", "web-2,7,")
	f("time,node,share,value,note", "web-1,0,5,12,", "web-2,1,7,")
	f("time,web-1,web-2", "12,5,", ",7")
	f("time,node,value,note", "web-1,12,666666666666,", "web-2,7,")

	wantRows(t, "id,time,node,value\n1,1795428000,web-1,12.5,\n", Options{}, twoRows[0])
	wantRows(t, "id,time,node,value\n1,2026-11-23T10:00:00Z,web-1,12.5,\n", Options{}, twoRows[0])
	wantRows(t, "time,value,node\n1795428000,7,10.0.0.1,\n", Options{}, "1795428000 10.0.0.1 7")
	wantRows(t, "time,node,value,status\n1795428000,web-1,12.5,200,\n", Options{}, twoRows[0])
	wantRows(t, "time,node,value,status\n1795428060,web-2,7,200,\n", Options{Delimiter: "comma"}, twoRows[1])
}

func TestOpen_FailsOnAmbiguousContent(t *testing.T) {
	f := func(text, flag string) {
		t.Helper()
		rows, form, err := readAll(strings.NewReader(text), Options{})
		if ambiguous := (*AmbiguousError)(nil); !errors.As(err, &ambiguous) || !strings.Contains(err.Error(), flag) || len(rows) > 0 {
			t.Errorf("%q gives %q, %v (%s); want an error that names %s", text, rows, err, form, flag)
		}
	}
	const header = "time;node;value\n"
	f(header+"03/04/2026;a;1\n", "--time-format")
	f("Datum;Uhrzeit;Host;Wert\n23.11.2026;10:00;a;1\n", "--time-column Datum,Uhrzeit ")
	f("2026-11-23,10:00,a,1\n", "--time-column 1,2 ")
	f("date,begin,node,value\n2026-11-23,10:00,a,1\n", "--time-column date,begin ")
	f(header+"46349.5;a;1\n46350;a;1\n", "--time-format")
	f(header+"20261123;a;1\n", "--time-format")
	f(header+"20261123100000;a;1\n", "--time-format")
	f(header+"23.11.26;a;1\n", "--time-format")
	f(header+"1795428000;a;1.234\n1795428000;a;2\n", "--decimal")
	f("time,node,value\n1795428000,a,\"1,234\"\n", "--decimal")
	f("time,node,latency,duration\n1795428000,a,1,2\n", "--value-column")
	f("time,node,in,out\n1795428000,a,1,2\n", "--value-column")
	f("time,host,server,value\n1795428000,a,b,2\n", "--node-column")
	f("time,cpu,mem\n1795428000,1,2\n", "--wide")
	f("time;Antwort;Anfragen\n1795428000;1;2\n", "--wide")
	f("time,200,404\n1795428000,1,2\n", "--wide")
	f("time,web-1,core1\n1795428000,1,2\n", "--wide")
	f("time,\"cpu{host=\"\"a-1\"\"}\",\"mem{host=\"\"a-1\"\"}\"\n1795428000,1,2\n", "--wide")
	f("time,web-1,web-1\n1795428000,1,2\n", "--value-column 2")
	f("time,web-1,Z\xfcrich-2\n1795428000,1,2\n", "--encoding")
	f("time,node,value\n1795428000,Z\xfcrich,1\n", "--encoding")
	f("timestamp,timestamp,node,value\n1795428000,1795428000,a,1\n", "--time-column")
}

func TestOpen_ErrorsSuggestNextStep(t *testing.T) {
	f := func(text, want string) {
		t.Helper()
		if rows, _, err := readAll(strings.NewReader(text), Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.80q gives %q, %v; want an error with %s", text, rows, err, want)
		}
	}
	f("12\n13.5\n", "dmt add METRIC -")
	f("2026-11-23T10:00:00Z web-1 GET /x 200 12ms\n2026-11-23T10:00:01Z web-2 GET /y 200 7ms\n", "--node-column")
	f(strings.Repeat("\x00", 4*maxRowBytes), "no column for the time")
	f("", "empty")
	f("\n \n", "empty")
	f("a,b,c\n1,2,3\n", "--time-column")
	f("time,value\n1795428000,1\n", "--node")
	f("time,node\n1795428000,a\n", "--value-column")
	f("time,web-1,web-2\n1795428000,1,\n1795428060,2,\n", "--wide")
	f("time,web-1,web-2\n", "no row has the 3 fields that the header has")
	f(`{"status":"success","data":{"result":[]}}`, "jq")
	f("{\n\"time\": 1795428000\n}\n", "jq")
	f("PK\x03\x04...", "save the sheet as CSV")
	f("\x1f\x8bnot gzip", "gzip")
	f(`[{"time":1795428000}]`, "jq")
}

// A flag with an empty or unknown column name is an error.
func TestOpen_FailsOnUnknownColumns(t *testing.T) {
	for _, o := range []Options{{TimeColumn: "x"}, {TimeColumn: "time,"}, {TimeColumn: ",time"}, {NodeColumn: "4"}, {ValueColumn: "0"}, {Where: []string{"=a"}}, {Where: []string{"x=a"}}} {
		for _, text := range []string{"time,node,value\n1795428000,a,1\n", "1795428000,a,1\n"} {
			if rows, form, err := readAll(strings.NewReader(text), o); err == nil {
				t.Errorf("%+v of %q gives %q, %s", o, text, rows, form)
			}
		}
	}
}

func TestRead_Options(t *testing.T) {
	f := func(text string, o Options) {
		t.Helper()
		wantRows(t, text, o, twoRows...)
	}
	f("when,who,us\n1795428000,web-1,12.5\n1795428060,web-2,7\n", Options{TimeColumn: "when", NodeColumn: "who", ValueColumn: "us"})
	f("who,us,when,time\nweb-1,12.5,1795428000,1\nweb-2,7,1795428060,1\n", Options{TimeColumn: "When ", NodeColumn: "1", ValueColumn: "2"})
	f("9,1795428000,web-1,12.5\n9,1795428060,web-2,7\n", Options{TimeColumn: "2", NodeColumn: "3", ValueColumn: "4"})
	f("time~node~value\n1795428000~web-1~12.5\n1795428060~web-2~7\n", Options{Delimiter: "~"})
	f("time,web-1,web-2\n1795428000,12.5,\n1795428060,,7\n", Options{Wide: true})
	f("Datum;Uhrzeit;Rechner;Wert\n23.11.2026;10:00;web-1;12,5\n23.11.2026;10:01;web-2;7\n", Options{TimeColumn: "Datum,Uhrzeit", NodeColumn: "Rechner", ValueColumn: "Wert"})
	f("metric_name,timestamp,metric_value,instance\nvus,1795428000,1,web-1\nrtt,1795428000,12.5,web-1\nmetric_value,instance,metric_name,timestamp\n7,web-2,rtt,1795428060\n",
		Options{ValueColumn: "metric_value", Where: []string{"metric_name=rtt"}})
	wantRows(t, "time,cpu\n1795428000,1\n", Options{Node: "a"}, "1795428000 a 1")
	wantRows(t, "1795428000,1\n", Options{Node: "a"}, "1795428000 a 1")
	wantRows(t, "time;node;value\n1795428000;a;1.234\n", Options{Decimal: "comma"}, "1795428000 a 1234")
	wantRows(t, "time;node;value\n1795428000;a;1.234\n", Options{Decimal: "point"}, "1795428000 a 1.234")
	wantRows(t, "time,node,value\n1795428000,Z\xfcrich,1\n", Options{Encoding: "windows-1252"}, "1795428000 Zürich 1")
	wantRows(t, "timeStamp,elapsed,label,success,bytes,Latency,Connect\n1795428000123,12,GET /,true,9,11,1\n", Options{Node: "a"}, "1795428000 a 12")

	for _, o := range []Options{{Delimiter: "comm"}, {Encoding: "latin-99"}, {Decimal: "dot"}, {TimeFormat: "days"}, {Where: []string{"a"}}} {
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), "--") {
			t.Errorf("Check of %+v = %v", o, err)
		}
	}
}

func TestRead_ColumnsByNumberWithoutAHeader(t *testing.T) {
	const text = "2026-11-23,10:00,web-1,1\n2026-11-23,10:01,web-2,2\n"
	want := []string{"1795428000 web-1 1", "1795428060 web-2 2"}
	wantRows(t, text, Options{TimeColumn: "1,2"}, want...)
	wantRows(t, text, Options{TimeColumn: "1,2", NodeColumn: "3", ValueColumn: "4"}, want...)
	wantRows(t, "1795428000,web-1,1,3\n1795428060,web-2,2,4\n", Options{NodeColumn: "2", ValueColumn: "3"}, want...)
}

// Different measurements are never ingested into one metric, wherever in the file the second one
// starts.
func TestRead_FailsOnMixedMeasurements(t *testing.T) {
	const text = ",result,table,_time,_value,_field,host\n,,0,2026-11-23T10:00:00Z,12.5,user,web-1\n\n,result,table,_time,_value,_field,host\n,,1,2026-11-23T10:00:00Z,7,system,web-1\n"
	rows, _, err := readAll(strings.NewReader(text), Options{})
	if ambiguous := (*AmbiguousError)(nil); !errors.As(err, &ambiguous) || ambiguous.Line != 5 || !strings.Contains(err.Error(), "--where _field=system") {
		t.Errorf("two fields give %q, %v", rows, err)
	}
	wantRows(t, text, Options{Where: []string{"_field=system"}}, "1795428000 web-1 7")
	wantError(t, "timestamp,node,value,metric\n1795428000,a,1,x\n1795428000,a,2,y\n", Options{}, "--where metric=y")
}

func TestRead_Nodes(t *testing.T) {
	f := func(in, want string) {
		t.Helper()
		wantRows(t, "time,node,value\n1795428000,"+in+",1\n", Options{}, want)
	}
	f(" a b ", "1795428000 a b 1")
	f("Zu\u0308rich", "1795428000 Zürich 1")
	f("'=1+1", "1795428000 =1+1 1")
	f("''=1+1", "1795428000 '=1+1 1")
	f("'a", "1795428000 'a 1")
	f("*", "rejected 2")
	wantRows(t, `{"time":1795428000,"host":{"name":"a"},"value":1}`+"\n"+`{"time":1795428000,"host":"{a}","value":1}`, Options{}, "rejected 1", "1795428000 {a} 1")
	f("a\ufffd", "rejected 2")
	f("\"a\nb\"", "rejected 2")
}

func TestRead_InvalidLineAffectsOnlyItsRow(t *testing.T) {
	f := func(text string, want ...string) {
		t.Helper()
		wantRows(t, "timestamp,node,value\n1795428000,a,1\n"+text, Options{}, append([]string{"1795428000 a 1"}, want...)...)
	}
	const good = "1795428000,b,2\n"
	f("1795428000,\"a,2\n"+good, "rejected 3", "1795428000 b 2")
	f("1795428000,\"a,2\n"+good+"1795428000,\"c\",3\n", "rejected 3", "1795428000 b 2", "1795428000 c 3")
	f("1795428000,\"a\"b,2\n"+good, "rejected 3", "1795428000 b 2")
	f("1795428000,a\n1795428000,a,2,3\n"+good, "rejected 3", "rejected 4", "1795428000 b 2")
	f("noon,a,2\n5,a,2\n1795428000,a,many\n1795428000,,2\n1795428000,a,NaN\n1795428000,a,0x10\n"+good, "rejected 3", "rejected 4", "rejected 5", "rejected 6", "rejected 7", "rejected 8", "1795428000 b 2")
	f("1795428000,a,"+strings.Repeat("1", 3*maxRowBytes)+"\n"+good, "rejected 3", "1795428000 b 2")
	f("1795428000,a,"+strings.Repeat("1", 3*maxRowBytes), "rejected 3")
	f("Total,,3\n", "rejected 3")
	// a spreadsheet writes ####### for a time that is wider than its column
	f("# none,a,3\n#######,a,3\n", "rejected 4")
	wantRows(t, "time,web-1,web-2\n1795428000,950 ms,\n1795428000,5 ms,7 ms\n1795428000,5 %,7 ms\n1795428000,,0\n", Options{}, "1795428000 web-1 950", "1795428000 web-1 5", "1795428000 web-2 7", "rejected 4", "rejected 5")
	f("1795428000,a,12.5\n1795428000,a,\"12,5\"\n", "1795428000 a 12.5", "rejected 4")

	// In a wide file, an invalid cell rejects the whole line, and a text column is not a node.
	wantRows(t, "time,web-1,web-2,note\n1795428000,1,,late\n1795428000,#DIV/0!,5,\n", Options{Wide: true}, "1795428000 web-1 1", "rejected 3")
	wantRows(t, "time,web-1,web-2\n1795428000,1,2\n1795428000,1,x\n1795428000,3,\n", Options{Wide: true}, "1795428000 web-1 1", "1795428000 web-2 2", "rejected 3", "1795428000 web-1 3")
}

func TestRejectedRow_HasTheTextOfTheRow(t *testing.T) {
	f, err := Open("-", strings.NewReader("time,node,value\n\"1795428000\",a,\"x\ny\"\n"), Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if got := f.rejectedFileHeader(""); got != "#unit=none\n#read=delimiter=44&node-column=node&time-column=time&value-column=value\ntime,node,value\n" {
		t.Errorf("Top() = %q", got)
	}
	for range 2 { // the file can be read repeatedly
		r, err := f.Rows(io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		_, err = r.Read()
		if refused := (*RejectedRow)(nil); !errors.As(err, &refused) || refused.Line != 2 || refused.Text != "\"1795428000\",a,\"x\ny\"" {
			t.Errorf("Read() = %#v", err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A wide file with many nodes has very long lines.
func TestRead_HeaderAlmostAsLongAsTheSample(t *testing.T) {
	testenv.Long(t)
	var names strings.Builder
	const columns = maxRowBytes / 205
	for i := range columns {
		fmt.Fprintf(&names, ",%0204d", i)
	}
	row, first := "\n1795428000,7"+strings.Repeat(",", columns-1), "1795428000 "+strings.Repeat("0", 204)+" 7"
	wantRows(t, "time"+names.String()+row+row, Options{Wide: true}, first, first)
}

// A truncated compressed file gives an error, and never a partial row.
func TestRead_TruncatedFile(t *testing.T) {
	var b strings.Builder
	z := gzip.NewWriter(&b)
	fmt.Fprint(z, "time,node,value\n1795428000,a,1\n1795428000,a,1234")
	if err := z.Flush(); err != nil {
		t.Fatal(err)
	}
	rows, _, err := readAll(strings.NewReader(b.String()), Options{})
	if !errors.Is(err, io.ErrUnexpectedEOF) || !slices.Equal(rows, []string{"1795428000 a 1"}) {
		t.Errorf("a truncated file gives %q, %v", rows, err)
	}
}

// A program that writes a log may complete its last line between two passes over the file.
func TestRows_IgnoreBytesAppendedAfterOpen(t *testing.T) {
	name, text := filepath.Join(t.TempDir(), "log"), "time,node,value\n1795428000,a,1"
	if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	f := must(Open(name, nil, Options{}))
	defer f.Close()
	if err := os.WriteFile(name, []byte(text+"23\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := must(f.Rows(io.Discard))
	defer r.Close()
	if row, err := r.Read(); err != nil || row.Value.Float64() != 1 || !r.Unterminated() {
		t.Errorf("Read() = %+v, %v; want the value 1 without a line end", row, err)
	}
}

func TestRead_StatesAnAssumedUnit(t *testing.T) {
	for _, c := range []struct {
		column, cell, metric, unit string
		assumed                    bool
	}{
		{"value", "1", "m_ms", "", true},
		{"value", "1", "m", "", false},
		{"value", "1", "m_ms", "s", false},
		{"value", "1", "m_ms", "none", false},
		{"value", "1 s", "m_ms", "", false},
		{"value_ms", "1", "m_ms", "", false},
		{"value,unit", "1,ms", "m_ms", "", false},
	} {
		_, form, err := readAll(strings.NewReader(csvTable("time,node,"+c.column, "a,"+c.cell)), Options{Metric: c.metric, Unit: c.unit})
		if err != nil || strings.Contains(form, "no unit stated, taken as ms") != c.assumed {
			t.Errorf("%+v has the format %q, %v", c, form, err)
		}
	}
}

func TestRead_TriesSpacesLast(t *testing.T) {
	o := Options{Node: "a", Quotes: "csv", TimeColumn: "2", ValueColumn: "3"}
	wantRows(t, strings.Repeat(`h2 2026-11-23T10:00:00Z 7 "Viewer (a; b, c|d)"`+"\n", 2), o, rowsAtFixedTime("a 7", "a 7")...)
	wantRows(t, "time node value tags\n"+strings.Repeat("1795428000 a 7 x,y\n", 2), Options{}, rowsAtFixedTime("a 7", "a 7")...)
	wantError(t, strings.Repeat("2026-11-23 10:00:00,web,took 12 tries\n", 3), Options{Node: "a"}, "column")
}
