package datafile

import (
	"testing"
	"time"
)

func TestRead_AccessLogs(t *testing.T) {
	const start = `192.0.2.1 - - [23/Nov/2026:11:00:00 +0100] `
	o := Options{Metric: "m", Node: "a", ValueColumn: "13", LabelColumns: []string{"method", "path", "status"}}
	wantRows(t, start+`"GET /a?q=1 HTTP/1.1" 200 5 "-" "Mozilla/5.0 (X11, Linux)" 0.25`+"\n"+
		start+`"GET /a b HTTP/1.1" 404 - "-" "say \"hi\" twice" 1.500`+"\n"+
		start+`"-" 400 0 "-" "-" 0.000`+"\n"+
		start+`"GET /a HTTP/1.1" 200 5 "-" "curl`+"\n", o,
		rowsAtFixedTime(`a 0.25 m{method="GET",path="/a",status="200"}`, `a 1.5 m{method="GET",path="/a b",status="404"}`, `a 0 m{method="-",status="400"}`, "rejected 4")...)

	wantRows(t, start+`"GET / HTTP/1.1" 200 5`, Options{Node: "a", Delimiter: "space", TimeColumn: "4,5", ValueColumn: "10"}, rowsAtFixedTime("a 5")...)
	wantRows(t, start+`"GET / HTTP/1.1" 200 5`, Options{Node: "a", TimeColumn: "4", ValueColumn: "bytes"}, rowsAtFixedTime("a 5")...)
	wantRows(t, "shop:443 "+start+`"GET / HTTP/1.1" 200 5 "-" "-" urt=0.1, 0.2 : 0.3 rt=0.75`, Options{NodeColumn: "1"}, rowsAtFixedTime("shop:443 0.75")...)
	wantRows(t, "[2026-11-23 10:00:00] a 12\n", Options{NodeColumn: "3"}, rowsAtFixedTime("a 12")...)
	wantRows(t, "time,host,value\n[2026-11-23 10:00:00],a,12\n", Options{}, rowsAtFixedTime("a 12")...)
	wantError(t, start+`"GET / HTTP/1.1" 200 5 "-" "-" 0.25`, Options{Node: "a"}, `"status", "bytes", 13 ("0.25")`)
}

func TestRead_FieldsHeaders(t *testing.T) {
	setLocalZoneToBerlin(t) // W3C logs are in UTC, whatever the local zone is
	wantRows(t, "#Software: IIS 10.0\n#Date: 2026-11-23 09:00:00\n#Fields: date time cs(User-Agent) sc-status time-taken\n"+
		"2026-11-23 10:00:00 Mozilla/5.0+(KHTML,+like+Gecko) 200 12\n"+
		"#Date: 2026-11-23 09:30:00\n#Fields: time-taken date time\n7 2026-11-23 10:00:00\n"+
		"#Fields: date time sc-status\n2026-11-23 10:00:00 200\n", Options{Node: "a"}, rowsAtFixedTime("a 12", "a 7", "rejected 8", "rejected 9")...)
	wantWarning(t, "#Date: 2026-11-23 10:00:00\n#Fields: date time time-taken\n2026-11-23 10:00:00 15\n", Options{Node: "a"}, "")
	wantRows(t, "#Version: 1.0\n#Fields: date time x-edge-location time-taken\n2026-11-23\t10:00:00\tFRA2\t0.125\n", Options{NodeColumn: "x-edge-location"}, rowsAtFixedTime("FRA2 0.125")...)
	wantRows(t, "#separator \\x09\n#set_separator\t,\n#open\t2026-11-23-10-00-00\n#fields\tts\tid.orig_h\tduration\n#types\ttime\taddr\tinterval\n"+
		"1795428000.250000\t192.0.2.1\t0.125\n1795428000.500000\t192.0.2.1\t-\n#close\t2026-11-23-11-00-00\n",
		Options{NodeColumn: "id.orig_h", Where: []string{"duration!=-"}}, rowsAtFixedTime("192.0.2.1 0.125")...)
}

func TestRead_NestedJSON(t *testing.T) {
	const text = `{"type":"Metric","data":{"name":"took","type":"trend","contains":"time"},"metric":"took"}` + "\n" +
		`{"metric":"took","type":"Point","data":{"time":1795428000,"value":12,"tags":{"host":"\u0061"}}}` + "\n" +
		`{"metric":"took","type":"Point","data":{"time":1795428000}}` + "\n"
	wantRows(t, text, Options{NodeColumn: "data.tags.host"}, rowsAtFixedTime("a 12", "rejected 3")...)
	wantRows(t, text, Options{Node: "b", TimeColumn: "data.time", ValueColumn: "data.value"}, rowsAtFixedTime("b 12", "rejected 3")...)
	wantRows(t, `{"time":1795428000,"host":"a","http.ms":3,"status":200,"data":"x"}`, Options{ValueColumn: "http.ms"}, rowsAtFixedTime("a 3")...)
}

func TestRead_RelativeTimes(t *testing.T) {
	start := time.Unix(1795428000, 0)
	const fio = "0, 120, 0, 4096\n1999, 700000000, 0, 4096\n3600000, 80, 0, 4096\n"
	offsets := []string{"1795428000 a 120", "1795428001 a 700000000", "1795431600 a 80"}
	o := Options{Node: "a", TimeColumn: "1", ValueColumn: "2"}
	wantError(t, fio[:len(fio)-len("3600000, 80, 0, 4096\n")], o, "--at TIME --time-format")
	o.At = start
	wantError(t, fio, o, "--time-format s, ms, us or ns")
	o.TimeFormat = "ms"
	wantRows(t, fio, o, offsets...)
	wantRows(t, fio, Options{Node: "a", ValueColumn: "2", At: start}, rowsAtFixedTime("a 120", "a 700000000", "a 80")...)

	o = Options{Node: "a", At: start}
	wantRows(t, "Time (min),value\n1.5,3\n1e9,4\n", o, "1795428090 a 3", "rejected 3")
	wantRows(t, "time,value\n00:01:30,3\n", o, "1795428090 a 3")
	wantRows(t, "12\n# a comment\n13.5\nx\n", o, rowsAtFixedTime("a 12", "a 13.5", "rejected 4")...)
	wantRows(t, "latency\n12\n", o, rowsAtFixedTime("a 12")...)
	wantRows(t, "url;Dauer\n/a;12\n", o, rowsAtFixedTime("a 12")...)
	wantRows(t, "url,time\n/a,12\n", Options{Node: "a", At: start, ValueColumn: "time"}, rowsAtFixedTime("a 12")...)
	wantError(t, "100,5\n200,6\n", o, "--value-column")
	wantError(t, "url,start,end,value\n/a,1795428000,1795428001,1\n", o, "--time-column")
	wantError(t, "day,time,value\n2026-11-23,10:00:00,1\n", o, "--time-column day,time")
	const halves = "time,ampm,value\n10:00:00,AM,1\n01:00:00,PM,2\n"
	wantError(t, halves, o, "--time-column time,ampm")
	wantRows(t, halves, Options{Node: "a", At: start, TimeColumn: "time,ampm"}, "1795464000 a 1", "1795474800 a 2")
	wantError(t, "host,latency,bytes\na,12,1073741824\n", Options{At: start}, "--time-column none")
	wantRows(t, "host,latency,bytes\na,12,1073741824\n", Options{At: start, TimeColumn: "none"}, rowsAtFixedTime("a 12")...)
	wantRows(t, "host,time_ms\na,1200\n", Options{At: start, ValueColumn: "2"}, rowsAtFixedTime("a 1200")...)
	wantError(t, "time_ms,value\n86400000,3\n", Options{Node: "a"}, "--at TIME")
	wantError(t, "time,value\n00:01:30,3\n", Options{Node: "a"}, "--at TIME")
	wantError(t, "response-time,offset\n0.25,0.1\n", Options{Node: "a"}, "--at TIME")
}

func TestRead_StrayQuotes(t *testing.T) {
	const tabs = "time\thost\tvalue\tsearch\n1795428000\ta\t1\t\"cheap tv\n1795428000\ta\t2\tlamp\n1795428000\ta\t3\ttv 55\"\n"
	wantRows(t, tabs, Options{}, rowsAtFixedTime("a 1", "a 2", "a 3")...)
	wantWarning(t, tabs, Options{}, "line 2: quotes are read as text")
	wantRows(t, tabs, Options{Quotes: "csv"}, rowsAtFixedTime("a 1")...)
	wantRows(t, "time|x|y|host|value\n1795428000|\"a|b\"|a|1\n1795428000|\"a\" b|\"|a|2\n1795428000|x|y|\"a|3\n", Options{}, rowsAtFixedTime("a 1", "a 2", "rejected 4")...)
	wantRows(t, "time\thost\tvalue\tnote\n1795428000\ta\t1\t\"two\nlines\"\n1795428000\ta\t2\tx\n", Options{}, rowsAtFixedTime("a 1", "a 2")...)

	commas := csvTable("time,host,value,search", `a,1,"cheap tv`, "a,2,lamp", `a,3,tv 55"`)
	wantError(t, commas, Options{}, "--quotes none")
	wantError(t, csvTable("time,host,value,note", `a,1,"x, y`, "a,2,y", `a,3,z"`), Options{}, "--quotes none")
	wantError(t, csvTable("time,host,value,note", `a,1,"x`, "a,2,y,w", `a,3,z,"`), Options{}, "--quotes none")
	wantRows(t, `1795428000 "GET / HTTP/1.1" "a b c" 1`+"\n"+`1795428000 "-" "d" 2`, Options{Node: "a", Quotes: "csv"}, rowsAtFixedTime("a 1", "a 2")...)
	wantRows(t, commas, Options{Quotes: "none"}, rowsAtFixedTime("a 1", "a 2", "a 3")...)
	wantRows(t, commas, Options{Quotes: "csv"}, rowsAtFixedTime("a 1")...)
	wantRows(t, csvTable("time,host,value,log", "a,1,\"failed:\n2026-11-23 10:00:00,123 ERROR x\na, b, c, d\""), Options{}, rowsAtFixedTime("a 1")...)
}

func TestRead_LaterHeaders(t *testing.T) {
	f := func(first, rest string, o Options, want ...string) {
		t.Helper()
		wantRows(t, first+rest, o, rowsAtFixedTime(want...)...)
	}
	long, ms := csvTable("time,host,latency_ms", "a,1"), Options{Metric: "m_ms"}
	f(long, "Latency (ms),Timestamp,Server\n2,1795428000,b\n", ms, "a 1", "b 2")
	f(long, "time,host,latency_s\n1795428000,b,2\n", ms, "a 1", "b 2000")
	f(long, "time,host,latency_s\n1795428000,b,2\n", Options{}, "a 1", "b 2000")
	f(long, "Time (UTC+1),host,latency_ms\n2026-11-23 11:00,b,2\n", ms, "a 1", "b 2")
	f(long, "time,host,latency\n1795428000,b,2\n", ms, "a 1", "rejected 3", "rejected 4")
	f(long, "time,host,size\n1795428000,b,2\n"+long, ms, "a 1", "rejected 3", "rejected 4", "a 1")
	f(long, "time,latency_ms\n1795428000,2\n", ms, "a 1", "rejected 3", "rejected 4")
	f(long, "# time, host and so on\nnoon,a,many\n1795428000,b,2\n", ms, "a 1", "rejected 4", "b 2")

	f(long, "# time,latency_ms,host\n1795428000,b,2\n", ms, "a 1", "b 2")
	f("time host value\n1795428000 a 1\n", "connection to host lost\n1795428000 a 3\n", ms, "a 1", "rejected 3", "a 3")
	f("time,host,latency,bytes\n", "time,host,bytes,latency\n1795428000,a,5000,10\n", ms, "a 10")
	f(csvTable("time,host,took", "a,1", "a,2"), csvTable("time,host,status,value", "a,200,3"), ms, "a 1", "a 2", "a 3")
	f("1795428000,a,1\n1795428000,a,2\n", "value,time,host\n3,1795428000,a\n", ms, "a 1", "a 2", "a 3")
	f("# hostname;timestamp;user\na;1795428000;1\n", "# hostname;timestamp;free\na;1795428000;2\n", ms, "a 1", "rejected 3", "rejected 4")
	f(long, "time,host,latency_ms\nyesterday,a,n/a\n", ms, "a 1", "rejected 4")
	f(csvTable("time,host,cpu,mem", "a,1,2"), long, Options{ValueColumn: "latency_ms"}, "rejected 2", "a 1")
	f("1795428000,1\n1795428000,2\n", long, Options{ValueColumn: "latency_ms"}, "rejected 1", "rejected 2", "a 1")
	f("From,2026-11-23,Rows,1\n", long, ms, "a 1")

	wantWarning(t, csvTable("time,host,status,value", "a,200,1")+csvTable("time,host,code,value", "b,200,2"), Options{Where: []string{"status=200"}}, `no column "status"`)

	units := "time,host,latency\n,,ms\n1795428000,a,1\n"
	f(units, "time,host,latency\n,,s\n1795428000,b,2\n", ms, "a 1", "b 2000")
	f(units, "host,time,latency\n,,s\nb,1795428000,2\n", ms, "a 1", "b 2000")
	f(units, "host,time,latency\nb,1795428000,2\n", ms, "a 1", "rejected 5")

	wide := csvTable("time,web-1,web-2", "1,2")
	f(wide, csvTable("time,web-2,web-3", "3,4"), Options{}, "web-1 1", "web-2 2", "web-2 3", "web-3 4")
	f(wide, csvTable("time,cpu,mem", "3,4"), Options{}, "web-1 1", "web-2 2", "rejected 3", "rejected 4")

	f(csvTable("time,host,value,dc", "a,1,eu"), "value,time,host\n2,1795428000,b\ndc,value,time,host\nus,3,1795428000,c\n",
		Options{Metric: "m", LabelColumns: []string{"dc"}, Where: []string{"host!=x"}}, `a 1 m{dc="eu"}`, "b 2 m", `c 3 m{dc="us"}`)
	wantError(t, csvTable("time,host,value,metric", "a,1,x")+"metric,value,time,host\ny,2,1795428000,b\n", Options{}, "--where metric=y")
}

func TestRead_ReportsDataAboveHeader(t *testing.T) {
	wantRows(t, "1795428000,a,1\n"+csvTable("time,node,value", "a,2"), Options{}, rowsAtFixedTime("rejected 1", "a 2")...)
	wantRows(t, "noon,a,1\n1795428000,a,2\n1795428000,a,3\n", Options{}, rowsAtFixedTime("rejected 1", "a 2", "a 3")...)
	wantRows(t, "noon,a,1\n1795428000,a,2\n", Options{TimeColumn: "1", NodeColumn: "2", ValueColumn: "3"}, rowsAtFixedTime("rejected 1", "a 2")...)
	wantRows(t, "time,web-1,web-2\n,1,2\n1795428000,3,4\n", Options{}, rowsAtFixedTime("rejected 2", "web-1 3", "web-2 4")...)
	wantRows(t, `:"a","value":1}`+"\n"+` {"time":1795428000,"host":"a","value":2}`+"\n"+`{"time":1795428000,"host":"a","value":3}`, Options{}, rowsAtFixedTime("rejected 1", "a 2", "a 3")...)
	wantRows(t, "#N/A,a,1\n1795428000,a,2\n#DIV/0!,a,1\n#1795428000,a,1\n1795428000,a,3\n", Options{}, rowsAtFixedTime("rejected 1", "a 2", "rejected 3", "a 3")...)
	wantRows(t, "value\n1\n#WERT!\n#NOTE\n", Options{Node: "a", At: time.Unix(1795428000, 0)}, rowsAtFixedTime("a 1", "rejected 3")...)
	wantRows(t, "sep=,\n1795428000,200,2\n", Options{Node: "a", ValueColumn: "3"}, rowsAtFixedTime("a 2")...)
	wantRows(t, "Latency report today\n1795428000 a 2\n", Options{}, rowsAtFixedTime("a 2")...)
	wantRows(t, "#Fields: see the wiki\n"+csvTable("time,node,value", "a,2"), Options{}, rowsAtFixedTime("a 2")...)
	wantRows(t, "ts   host  latency\n---- ---- ----\n2026-11-23 10:00:00.000 a 2\n\n(1 rows affected)\n1 row in set (0.00 sec)\n", Options{}, rowsAtFixedTime("a 2")...)
	wantRows(t, "Exported by,admin,2026\n"+csvTable("time,node,value", "a,2")+"(1 row)\n", Options{}, rowsAtFixedTime("a 2")...)
}
