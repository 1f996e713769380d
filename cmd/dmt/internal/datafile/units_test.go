package datafile

import (
	"fmt"
	"strings"
	"testing"
)

// A value has one unit, whether it, its column, the row below the header or the metric
// names it.
func TestRead_Units(t *testing.T) {
	f := func(column, metric, cells string, want ...string) {
		t.Helper()
		text := "time,node," + column + "\n"
		for _, cell := range strings.Split(cells, "|") {
			text += "1795428000,a," + cell + "\n"
		}
		for i, w := range want {
			if want[i] = "1795428000 a " + w; w == "" {
				want[i] = fmt.Sprintf("refused %d", i+2)
			}
		}
		check(t, text, Options{Metric: metric}, want...)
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

	// What a kilobyte is, people do not agree on.
	f("size_kb", "", "3|5|4 kB|3 MB", "3", "5", "4", "")
	f("size", "", "3 MB|5 MB|1 GB", "3", "5", "")
	f("latency_ms", "", "12 %|7 ms|8 ms", "", "7", "8")
	f("usage", "usage_us", "12 %|7%", "12", "7")

	if rows, _, err := readAll(strings.NewReader("time,node,size_mb\n1795428000,a,1\n"), Options{Metric: "size_gb"}); err == nil || !strings.Contains(err.Error(), "--metric") {
		t.Errorf("megabytes in a metric of gigabytes give %q, %v", rows, err)
	}
	check(t, "time,node,latency\n,,(ms)\n1795428000,a,0.1\n", Options{Metric: "latency_us"}, "1795428000 a 100")
	check(t, "timestamp,node,value,unit\n1795428000,a,12,ms\n1795428000,a,1.2,s\n1795428000,a,7,ms\n1795428000,a,7,MB\nvalue,unit,timestamp,node\n2,s,1795428000,b\n",
		Options{}, "1795428000 a 12", "1795428000 a 1200", "1795428000 a 7", "refused 5", "1795428000 b 2000")
	check(t, "timestamp,node,value,unit\n1795428000,a,12,A7\n", Options{}, "1795428000 a 12")
}

// Rows that were refused for their unit are refused again in a file of their own, until
// they are corrected.
func TestRead_RefusedRowsKeepTheUnitOfTheirFile(t *testing.T) {
	f := func(text, refused, corrected string) {
		t.Helper()
		file, err := Open("-", strings.NewReader(text+refused+"\n"), Options{})
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		const reason = "# line 4: value '1200' has no unit  and others are in ms: add it\n"
		check(t, "\ufeff"+file.Top()+refused+"\n"+reason+corrected+"\n"+reason, Options{Node: "a"},
			fmt.Sprintf("refused %d", 1+strings.Count(file.Top(), "\n")), "1795428000 a 1200")
	}
	f("time,node,value\n1795428000,a,950 ms\n1795428000,a,5 ms\n", "1795428000,a,1200", "1795428000,a,1200 ms")
	f("time,node,value\n1795428000,a,950\n1795428000,a,5\n", "1795428000,a,1.2 s", "1795428000,a,1200")
	f("1795428000;a;950 ms\n1795428000;a;5 ms\n", "1795428000;a;1200", "1795428000;a;1200 ms")
	f("time node value\n1795428000 a 950\n1795428000 a 5\n", "1795428000 a 1.2s", "1795428000 a 1200")
	f(`{"time":1795428000,"node":"a","value":"950 ms"}`+"\n"+`{"time":1795428000,"node":"a","value":"5 ms"}`+"\n",
		`{"time":1795428000,"node":"a","value":1200}`, `{"time":1795428000,"node":"a","value":"1200 ms"}`)

	// A spreadsheet has saved it.
	check(t, "#unit=ms,,\r\ntime,node,value\r\n1795428000,a,1200\r\n1795428000,a,1200 ms\r\n", Options{}, "refused 3", "1795428000 a 1200")
}

func TestUnitInName(t *testing.T) {
	for name, want := range map[string]unitFromName{
		"latency_ms": {knownUnit: "ms"}, "durationMs": {knownUnit: "Ms"}, "Latency / s": {knownUnit: "s"}, "Duration (min)": {knownUnit: "min"}, "wait [h]": {knownUnit: "h"},
		"Latency (avg, ms)": {knownUnit: "ms"}, "Latency (ms) p99": {knownUnit: "ms"}, "latency_ms_p99": {knownUnit: "ms"}, "Time (ms/op)": {knownUnit: "ms"},
		"time in min": {knownUnit: "min"}, "age_days": {knownUnit: "days"}, "time_per_request_ms": {knownUnit: "ms"}, "size_kB": {knownUnit: "kB"}, "Dauer (Sek.)": {knownUnit: "Sek"},

		"rtt_min": {ambiguousWord: "min"}, "wait_h": {ambiguousWord: "h"}, "Delay (10 ms)": {ambiguousWord: "10 ms"}, "Time (1/100 s)": {ambiguousWord: "1/100 s"},
		"Wind (m/s)": {}, "Rate (MB/s)": {}, "CPUs": {}, "RTTMs": {knownUnit: "Ms"}, "durationNano": {knownUnit: "Nano"}, "Latency (client)": {unrecognisedText: "client"},
		"Latency (last hour)": {unrecognisedText: "last hour"}, "cpu_ns_default": {unrecognisedText: "ns"}, "ms_sql": {unrecognisedText: "ms"}, "RTT (min)": {ambiguousWord: "min"},
		"Seconds_Behind_Master": {knownUnit: "Seconds"}, "usec_per_call": {knownUnit: "usec"}, "ns/op": {knownUnit: "ns"}, "wait_us_avg": {knownUnit: "us"},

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

func TestRead_StatedUnitsAreAppliedOrRefused(t *testing.T) {
	seconds := Options{Metric: "m_seconds"}
	check(t, table("time,host,value,unit", "a,2,min", "a,1,h", "a,30,s", "a,1,moons"), seconds, at("a 120", "a 3600", "a 30", "refused 5")...)
	check(t, table("time,host,latency,latency_unit", "a,2,min"), seconds, at("a 120")...)
	check(t, "1795428000 a 250 ms\n1795428000 a 2 s\n", Options{Metric: "m_seconds", NodeColumn: "2"}, at("a 0.25", "a 2")...)
	check(t, table("time,host,Duration (min)", "a,0.07"), seconds, at("a 4.2")...)
	check(t, table("Zeit,Rechner,Dauer (min)", "a,2"), seconds, at("a 120")...)
	check(t, table("time,host,duration", "a,90 s", "a,00:03:00", "a,1 day"), Options{Metric: "m_minutes"}, at("a 1.5", "a 3", "a 1440")...)
	check(t, table("time,host,Wind (m/s)", "a,5.5"), Options{Metric: "wind_ms"}, at("a 5.5")...)
	check(t, table("time,host,latency_ms", "a,5"), Options{Metric: "requests_per_second"}, at("a 5")...)

	check(t, table("time,web-1 (ms),web-2 （s）", "250,2"), seconds, at("web-1 0.25", "web-2 2")...)
	check(t, "time,web-1,web-2\n,ms,s\n1795428000,10,0.5\n", Options{}, at("web-1 10", "web-2 500")...)
	check(t, table("time,web-1,web-2", "12 s,1.5 mins", "12 s,1.5 moons"), seconds, at("web-1 12", "web-2 90", "refused 3")...)
	check(t, table("time,web-us,web (us),web-eu", "1,2,3"), Options{Metric: "m_ms", Wide: true}, at("web-us 1", "web (us) 2", "web-eu 3")...)
	refuse(t, table("time,web-1 (ms),web-2", "1,2"), seconds, "--unit")
	refuse(t, table("time,web-1 (ms),web-2 (MB)", "1,2"), seconds, "separately")

	check(t, table("time,host,value", "a,1", "a,70s\f"), seconds, at("a 1", "refused 3")...)

	doubtful := table("time,host,wait_min", "a,2")
	refuse(t, doubtful, seconds, "--unit min, or --unit none")
	check(t, doubtful, Options{Metric: "m_seconds", Unit: "min"}, at("a 120")...)
	check(t, doubtful, Options{Metric: "m_seconds", Unit: "none"}, at("a 2")...)
	check(t, doubtful, Options{Metric: "m"}, at("a 2")...)
	check(t, table("time,host,rtt_min,rtt_max", "a,2,3"), Options{Metric: "rtt_ms", ValueColumn: "rtt_min"}, at("a 2")...)
	refuse(t, table("time,host,Age (months)", "a,2"), seconds, "cannot be converted")

	refuse(t, table("time,host,Temp (°F)", "a,68"), Options{Metric: "temp_celsius"}, "cannot be converted")
	check(t, "1795428000,a,12,us\n", Options{Metric: "m_ms", NodeColumn: "2"}, at("a 12")...)
	warn(t, table("time,host,value", "a,900 ms", "a,1.1 s", "a,1.2 s"), Options{Metric: "m"}, "counted in s")
	warn(t, table("time,host,size_kb", "a,9"), Options{Metric: "m_ms", ValueColumn: "3"}, "the values are in kb")
	warn(t, table("time,host,value", "a,9 ms"), Options{Metric: "m_ms", Unit: "s"}, "--unit has no effect")
	check(t, strings.Repeat(`{"time":1795428000,"host":"a","value":1}`+"\n", kindSampleRows)+`{"time":1795428000,"host":"a","value":2,"unit":"s"}`,
		Options{Metric: "m_ms", Where: []string{"value=2"}}, at("a 2000")...)
	warn(t, table("time,host,RTT (min)", "a,2"), Options{Metric: "rtt_ms"}, "taken for the minimum")
	refuse(t, table("time,host,Latency (day)", "a,2"), seconds, "--unit none")
	warn(t, table("time,host,Latency (blinks)", "a,2"), seconds, `"blinks"`)
	warn(t, table("time,host,value,unit", "a,2,m/s", "a,2,knots"), Options{}, `"m/s", "knots"`)
	warn(t, table("time,host,latency_ms", "a,2"), Options{Metric: "m_seconds", Unit: "us"}, "overrides the ms")
	warn(t, table("time,host,latency_s", "a,2"), Options{Metric: "wait_min"}, "not taken for a unit")
}
