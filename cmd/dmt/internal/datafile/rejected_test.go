package datafile

import (
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// rejectedFile returns the file of rejected rows that a load of text would write.
func rejectedFile(t rapid.TB, text string, o Options) string {
	t.Helper()
	f, err := Open("-", strings.NewReader(text), o)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r := must(f.Rows(io.Discard))
	defer r.Close()
	var rejected strings.Builder
	w := f.NewRejectedWriter(&rejected, "")
	for {
		_, err := r.Read()
		if refused, ok := errors.AsType[*RejectedRow](err); ok {
			w.Add(refused)
		} else if errors.Is(err, io.EOF) {
			if err := w.Flush(); err != nil {
				t.Fatal(err)
			}
			return rejected.String()
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// A corrected row is parsed the same way in the file of rejected rows as in the original file, with
// or without the original flags.
func TestRead_RejectedRowsKeepOriginalFormat(t *testing.T) {
	f := func(o Options, good, bad, correction string) {
		t.Helper()
		before, _, err := readAll(strings.NewReader(good), o)
		all, _, err2 := readAll(strings.NewReader(good+strings.Replace(bad, "XXX", correction, 1)), o)
		if err != nil || err2 != nil || len(all) == len(before) {
			t.Fatalf("the source gives %q, %v, and corrected %q, %v", before, err, all, err2)
		}
		rejected := rejectedFile(t, good+bad, o)
		if rows, _, _ := readAll(strings.NewReader(rejected), o); len(rows) > 1 || len(rows) == 1 && !strings.HasPrefix(rows[0], "rejected") {
			t.Errorf("%q gives %q before it is corrected", rejected, rows)
		}
		corrected := strings.Replace(rejected, "XXX", correction, 1)
		wantRows(t, corrected, o, all[len(before):]...)
		wantRows(t, corrected, Options{Metric: o.Metric}, all[len(before):]...)
	}
	none := Options{Metric: "m_ms"}
	f(none, "time;node;value\n1795428000;a;12,5\n", "1795428000;a;XXX\n", "1.234")
	f(none, "time,node,value\n1795428000,a,\"12,5\"\n", "1795428000,a,XXX\n", "1.234")
	f(none, "time,node,value\n13/04/2026,a,1\n", "03/04/2026,a,XXX\n", "2")
	f(none, "time,node,value\n04/13/2026,a,1\n", "03/04/2026,a,XXX\n", "2")
	f(none, "time,host,celsius,note\n1795428000,a,1,x\n1795428000,a,1,y\n", "1795428000,a,XXX,7\n", "2")
	f(none, "1795428000,a,1\n1795428000,a,1\n", "XXX,101,2\n", "1795428000")
	f(none, "time,web-1,web-2\n1795428000,1,2\n1795428000,1,2\n", "1795428000,3,XXX\n", "4")
	f(Options{Wide: true}, "time,x,y,note\n1795428000,1,2,a\n1795428000,1,2,b\n", "1795428000,3,XXX,7\n", "4")
	f(none, "time,host,latency\n,,s\n1795428000,a,1\n", "1795428000,a,XXX\n", "2")
	f(none, "time,host,latency_ms\n1795428000,a,1\n", "latency_s,time,host\nXXX,1795428000,a\n", "2")
	f(none, `{"time":1795428000,"host":"a","celsius":1,"k":"x"}`+"\n"+`{"time":1795428000,"host":"a","celsius":1,"k":"x"}`+"\n", `{"time":1795428000,"host":"a","celsius":XXX,"k":5}`+"\n", "2")
	f(Options{Node: "b", NodeColumn: "none", Location: time.FixedZone("+01:00", 3600), Metric: "m_ms", Unit: "s", LabelColumns: []string{"site=host"}, Where: []string{"code=200"}},
		"time,host,value,code\n2026-11-23 11:00,shop,1,200\n", "2026-11-23 11:00,shop,XXX,200\n", "2")
	f(Options{Node: "a", At: time.Unix(1795428000, 0), TimeColumn: "1", TimeFormat: "ms", ValueColumn: "2"}, "0, 1, 0\n", "5000, XXX, 0\n", "2")
	f(Options{Node: "a", At: time.Unix(1795428000, 0)}, "1\n1\n", "XXX\n", "2")
	f(none, "time,host,latency,bytes\n1795428000,a,1,9\n", "time,host,bytes,latency\n1795428000,a,5000,XXX\n", "2")
	f(Options{Metric: "m_ms", NodeColumn: "2"}, "1795428000,a,1,ms\n1795428000,a,1,s\n", "1795428000,a,7,XXX\n", "s")
	const request = `192.0.2.1 - - [23/Nov/2026:10:00:00 +0000] "GET / HTTP/1.1" 200 5 "-" "a b" rt=`
	f(Options{Node: "a"}, request+"1\n"+request+"1\n", request+"XXX\n", "2")
	f(Options{Node: "a"}, "#Fields: date time time-taken\n2026-11-23 10:00:00 1\n", "2026-11-23 10:00:00 XXX\n", "2")
}

func TestRead_RowsBelowAnotherMeasurementStayRejected(t *testing.T) {
	text := csvTable("time,host,latency", "a,1") + csvTable("time,host,cpu", "b,50") + csvTable("time,host,latency", "a,XXX")
	corrected := strings.Replace(rejectedFile(t, text, Options{}), "XXX", "2", 1)
	wantRows(t, corrected, Options{}, rowsAtFixedTime("rejected 4", "rejected 6", "a 2")...)
}

func TestRead_RejectedRowsSavedByASpreadsheet(t *testing.T) {
	rejected := rejectedFile(t, "time,node,value\n1795428000,a,1.5\n1795428000,a,x\n", Options{})
	saved := strings.NewReplacer(",x", ";2,5", ",", ";", "none\n", "none;;\r\n", "=value\n", "=value;;\r\n").Replace(rejected)
	wantRows(t, saved, Options{}, rowsAtFixedTime("a 2.5")...)
	wantError(t, strings.Replace(rejected, "delimiter=44", "delimiter=x", 1), Options{}, "is corrupt")
}
