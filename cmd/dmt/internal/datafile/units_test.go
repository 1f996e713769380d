package datafile

import (
	"fmt"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/units"
)

// The unit of a value may come from the cell, the column name, the row of units or the metric name.
func TestRead_Units(t *testing.T) {
	f := func(column, metric, cells string, want ...string) {
		t.Helper()
		text := "time,node," + column + "\n"
		for _, cell := range strings.Split(cells, "|") {
			text += "1795428000,a," + cell + "\n"
		}
		for i, w := range want {
			want[i] = "1795428000 a " + w
			if w == "" {
				want[i] = fmt.Sprintf("rejected %d", i+2)
			}
		}
		wantRows(t, text, Options{Metric: metric}, want...)
	}
	f("latency_ms", "", "1.2 s|0.95s|3 s", "1200", "950", "3000")
	f("duration (s)", "", "950 ms|1 ms", "0.95", "0.001")
	f("latency", "", "1.2 s|950 ms|5ms|350 µs|12000ns", "1200", "950", "5", "0.35", "0.012")
	f("latency_ms", "", "12|1.2 s", "12", "1200")
	f("latency", "", "12|1.2 s", "12", "")
	f("latency", "", "12 ms|7 ms|1.2", "12", "7", "")
	f("Latency (ms)", "latency_us", "0.1|2 s", "100", "2000000")
	f("latency_ms", `request_duration_seconds{region="us"}`, "1200|7", "1.2", "0.007")
	f("latency", "latency_ms", "12|1.2 s", "12", "1200")

	// Sizes are not converted, because a kilobyte may be 1000 or 1024 bytes.
	f("size_kb", "", "3|5|4 kB|3 MB", "3", "5", "4", "")
	f("size", "", "3 MB|5 MB|1 GB", "3", "5", "")
	f("latency_ms", "", "12 %|7 ms|8 ms", "", "7", "8")
	f("usage", "usage_us", "12 %|7%", "12", "7")

	if rows, _, err := readAll(strings.NewReader("time,node,size_mb\n1795428000,a,1\n"), Options{Metric: "size_gb"}); err == nil || !strings.Contains(err.Error(), "--metric") {
		t.Errorf("megabytes in a metric of gigabytes give %q, %v", rows, err)
	}
	wantRows(t, "time,node,latency\n,,(ms)\n1795428000,a,0.1\n", Options{Metric: "latency_us"}, "1795428000 a 100")
	wantRows(t, "timestamp,node,value,unit\n1795428000,a,12,ms\n1795428000,a,1.2,s\n1795428000,a,7,ms\n1795428000,a,7,MB\nvalue,unit,timestamp,node\n2,s,1795428000,b\n",
		Options{}, "1795428000 a 12", "1795428000 a 1200", "1795428000 a 7", "rejected 5", "1795428000 b 2000")
	wantRows(t, "timestamp,node,value,unit\n1795428000,a,12,A7\n", Options{}, "1795428000 a 12")
}

// Rows that were rejected for their unit are rejected again when the file of rejected rows is
// loaded, until they are corrected.
func TestRead_RejectedRowsKeepOriginalUnit(t *testing.T) {
	f := func(text, refused, corrected string) {
		t.Helper()
		file, err := Open("-", strings.NewReader(text+refused+"\n"), Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		const reason = "# line 4: value '1200' has no unit  and others are in ms: add the unit\n"
		wantRows(t, "\ufeff"+file.rejectedFileHeader("")+refused+"\n"+reason+corrected+"\n"+reason, Options{Node: "a"},
			fmt.Sprintf("rejected %d", 1+strings.Count(file.rejectedFileHeader(""), "\n")), "1795428000 a 1200")
	}
	f("time,node,value\n1795428000,a,950 ms\n1795428000,a,5 ms\n", "1795428000,a,1200", "1795428000,a,1200 ms")
	f("time,node,value\n1795428000,a,950\n1795428000,a,5\n", "1795428000,a,1.2 s", "1795428000,a,1200")
	f("1795428000;a;950 ms\n1795428000;a;5 ms\n", "1795428000;a;1200", "1795428000;a;1200 ms")
	f("time node value\n1795428000 a 950\n1795428000 a 5\n", "1795428000 a 1.2s", "1795428000 a 1200")
	f(`{"time":1795428000,"node":"a","value":"950 ms"}`+"\n"+`{"time":1795428000,"node":"a","value":"5 ms"}`+"\n",
		`{"time":1795428000,"node":"a","value":1200}`, `{"time":1795428000,"node":"a","value":"1200 ms"}`)

	// The file of rejected rows was saved by a spreadsheet.
	wantRows(t, "#unit=ms,,\r\ntime,node,value\r\n1795428000,a,1200\r\n1795428000,a,1200 ms\r\n", Options{}, "rejected 3", "1795428000 a 1200")
}

func TestUnitInName(t *testing.T) {
	for name, want := range map[string]units.Mention{
		"latency_ms": {Known: "ms"}, "durationMs": {Known: "Ms"}, "Latency / s": {Known: "s"}, "Duration (min)": {Known: "min"}, "wait [h]": {Known: "h"},
		"Latency (avg, ms)": {Known: "ms"}, "Latency (ms) p99": {Known: "ms"}, "latency_ms_p99": {Known: "ms"}, "Time (ms/op)": {Known: "ms"},
		"time in min": {Known: "min"}, "age_days": {Known: "days"}, "time_per_request_ms": {Known: "ms"}, "size_kB": {Known: "kB"}, "Dauer (Sek.)": {Known: "Sek"},

		"rtt_min": {Ambiguous: "min"}, "wait_h": {Ambiguous: "h"}, "Delay (10 ms)": {Ambiguous: "10 ms"}, "Time (1/100 s)": {Ambiguous: "1/100 s"},
		"Wind (m/s)": {}, "Rate (MB/s)": {}, "CPUs": {}, "RTTMs": {Known: "Ms"}, "durationNano": {Known: "Nano"}, "Latency (client)": {Unrecognised: "client"},
		"Latency (last hour)": {Unrecognised: "last hour"}, "cpu_ns_default": {Unrecognised: "ns"}, "ms_sql": {Unrecognised: "ms"}, "RTT (min)": {Ambiguous: "min"},
		"Seconds_Behind_Master": {Known: "Seconds"}, "usec_per_call": {Known: "usec"}, "ns/op": {Known: "ns"}, "wait_us_avg": {Known: "us"},

		"latency_business_hours": {}, "latency_last_hour": {}, "requests_per_second": {}, "Pages/sec": {}, "Latency (p99)": {}, "cpu_us_east": {}, "sales_7_days": {}, "items": {},
	} {
		if got := unitInName(name); got != want {
			t.Errorf("unitInName(%q) = %+v, want %+v", name, got, want)
		}
	}
}

func TestParseInterval(t *testing.T) {
	for text, want := range map[string]float64{
		"00:00:00.25": 0.25, "26:00:00": 93600, "-00:00:01": -1, "1 day 02:00:00": 93600, "-1 days +02:00:00": -79200, "1 day, 0:00:01.5": 86401.5,
		"1.02:00:00": 93600, "1m30s": 90, "-1h0m0.5s": -3600.5, "1 h 30 min": 5400, "PT1M30.5S": 90.5, "P1D": 86400, "1s500ms": 1.5,
	} {
		if got, ok := parseInterval(text); !ok || got != want {
			t.Errorf("parseInterval(%q) = %v, %v; want %v", text, got, ok, want)
		}
	}
	for _, text := range []string{"", "12", "250m", "01:30", "1 mon 2 days", "P", "PT", "P1M", "00:61:00", "1m-30s", "1 day later", "10.0.0.1:80"} {
		if got, ok := parseInterval(text); ok {
			t.Errorf("parseInterval(%q) = %v, want no interval", text, got)
		}
	}
}

func TestRead_HeaderUnitIsAppliedOrFails(t *testing.T) {
	seconds := Options{Metric: "m_seconds"}
	wantRows(t, csvTable("time,host,value,unit", "a,2,min", "a,1,h", "a,30,s", "a,1,moons"), seconds, rowsAtFixedTime("a 120", "a 3600", "a 30", "rejected 5")...)
	wantRows(t, csvTable("time,host,latency,latency_unit", "a,2,min"), seconds, rowsAtFixedTime("a 120")...)
	wantRows(t, "1795428000 a 250 ms\n1795428000 a 2 s\n", Options{Metric: "m_seconds", NodeColumn: "2"}, rowsAtFixedTime("a 0.25", "a 2")...)
	wantRows(t, csvTable("time,host,Duration (min)", "a,0.07"), seconds, rowsAtFixedTime("a 4.2")...)
	wantRows(t, csvTable("Zeit,Rechner,Dauer (min)", "a,2"), seconds, rowsAtFixedTime("a 120")...)
	wantRows(t, csvTable("time,host,duration", "a,90 s", "a,00:03:00", "a,1 day"), Options{Metric: "m_minutes"}, rowsAtFixedTime("a 1.5", "a 3", "a 1440")...)
	wantRows(t, csvTable("time,host,Wind (m/s)", "a,5.5"), Options{Metric: "wind_ms"}, rowsAtFixedTime("a 5.5")...)
	wantRows(t, csvTable("time,host,latency_ms", "a,5"), Options{Metric: "requests_per_second"}, rowsAtFixedTime("a 5")...)

	wantRows(t, csvTable("time,web-1 (ms),web-2 （s）", "250,2"), seconds, rowsAtFixedTime("web-1 0.25", "web-2 2")...)
	wantRows(t, "time,web-1,web-2\n,ms,s\n1795428000,10,0.5\n", Options{}, rowsAtFixedTime("web-1 10", "web-2 500")...)
	wantRows(t, csvTable("time,web-1,web-2", "12 s,1.5 mins", "12 s,1.5 moons"), seconds, rowsAtFixedTime("web-1 12", "web-2 90", "rejected 3")...)
	wantRows(t, csvTable("time,web-us,web (us),web-eu", "1,2,3"), Options{Metric: "m_ms", Wide: true}, rowsAtFixedTime("web-us 1", "web (us) 2", "web-eu 3")...)
	wantError(t, csvTable("time,web-1 (ms),web-2", "1,2"), seconds, "--unit")
	wantError(t, csvTable("time,web-1 (ms),web-2 (MB)", "1,2"), seconds, "separately")

	wantRows(t, csvTable("time,host,value", "a,1", "a,70s\f"), seconds, rowsAtFixedTime("a 1", "rejected 3")...)

	doubtful := csvTable("time,host,wait_min", "a,2")
	wantError(t, doubtful, seconds, "--unit min, or --unit none")
	wantRows(t, doubtful, Options{Metric: "m_seconds", Unit: "min"}, rowsAtFixedTime("a 120")...)
	wantRows(t, doubtful, Options{Metric: "m_seconds", Unit: "none"}, rowsAtFixedTime("a 2")...)
	wantRows(t, doubtful, Options{Metric: "m"}, rowsAtFixedTime("a 2")...)
	wantRows(t, csvTable("time,host,rtt_min,rtt_max", "a,2,3"), Options{Metric: "rtt_ms", ValueColumn: "rtt_min"}, rowsAtFixedTime("a 2")...)
	wantError(t, csvTable("time,host,Age (months)", "a,2"), seconds, "cannot be converted")

	wantError(t, csvTable("time,host,Temp (°F)", "a,68"), Options{Metric: "temp_celsius"}, "cannot be converted")
	wantRows(t, "1795428000,a,12,us\n", Options{Metric: "m_ms", NodeColumn: "2"}, rowsAtFixedTime("a 12")...)
	wantError(t, csvTable("time,host,size_kb", "a,9"), Options{Metric: "m_ms", ValueColumn: "3"}, "the values are in kb")
	wantWarning(t, csvTable("time,host,value", "a,9 ms"), Options{Metric: "m_ms", Unit: "s"}, "--unit has no effect")
	wantRows(t, strings.Repeat(`{"time":1795428000,"host":"a","value":1}`+"\n", kindSampleRows)+`{"time":1795428000,"host":"a","value":2,"unit":"s"}`,
		Options{Metric: "m_ms", Where: []string{"value=2"}}, rowsAtFixedTime("a 2000")...)
	wantWarning(t, csvTable("time,host,RTT (min)", "a,2"), Options{Metric: "rtt_ms"}, "")
	wantError(t, csvTable("time,host,Latency (day)", "a,2"), seconds, "--unit none")
	wantWarning(t, csvTable("time,host,latency_ms", "a,2"), Options{Metric: "m_seconds", Unit: "us"}, "overrides the ms")
}

func TestRead_RefusesADoubtfulUnitUnlessConfirmed(t *testing.T) {
	f := func(text string, o Options) {
		t.Helper()
		wantError(t, text, o, "--unit none")
		o.Unit = noUnit
		if rows, _, err := readAll(strings.NewReader(text), o); err != nil || !strings.HasPrefix(rows[0], "1795428000 a 2") {
			t.Errorf("%q with --unit none gives %q, %v; want the value 2", text, rows, err)
		}
	}
	ms := Options{Metric: "m_ms"}
	f(csvTable("time,host,Latency (min)", "a,2"), ms)
	f(csvTable("time,host,Latency (blinks)", "a,2"), ms)
	f(csvTable("time,host,latency", "a,2")+csvTable("time,host,latency (blinks)", "a,2"), ms)
	f(csvTable("time,host,value,unit", "a,2,blinks"), ms)
	f(csvTable("time,host,value,unit", "a,2,m/s", "a,2,knots"), Options{})
	f(csvTable("time,host,latency_s", "a,2"), Options{Metric: "wait_min"})
	f(csvTable("time,host,size_kb", "a,2"), Options{Metric: "m_ms", ValueColumn: "3"})
	f(csvTable("time,host,value,unit", "a,2,ms", "a,3,s"), Options{Metric: "m_ms", LabelColumns: []string{"unit"}})

	wantError(t, csvTable("time,host,latency_ms,unit", "a,2,sales", "a,2,hr", "a,2,ops"), ms, "use --label-column group=unit")
	wantWarning(t, csvTable("time,host,latency_ms,unit", "a,2,sales", "a,2,ops"), ms, "")
	wantWarning(t, csvTable("time,host,rtt_ms", "a,2"), Options{Metric: "rtt_min"}, "")
}
