package datafile

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// csvTable returns a file with the header and the rows, each prefixed with the time 1795428000.
func csvTable(header string, rows ...string) string {
	return header + "\n1795428000," + strings.Join(rows, "\n1795428000,") + "\n"
}

// rowsAtFixedTime returns rows in the format of readAll, with the time 1795428000.
func rowsAtFixedTime(rows ...string) (all []string) {
	for _, row := range rows {
		if !strings.HasPrefix(row, "rejected") {
			row = "1795428000 " + row
		}
		all = append(all, row)
	}
	return all
}

func TestRead_NamedColumnsDoNotMixMeasurements(t *testing.T) {
	named := Options{Metric: "m", TimeColumn: "time", NodeColumn: "probe", ValueColumn: "_value"}
	for _, column := range []string{"_field", "_measurement", "metric", "Metric Name", "__name__", "variable"} {
		text := csvTable("time,probe,_value,"+column, "a,1,gas", "a,40,damp", "a,70,heat")
		wantError(t, text, named, `"gas", "damp", "heat"`)

		o := named
		o.Where = []string{column + "=heat"}
		wantRows(t, text, o, rowsAtFixedTime("a 70")...)
		o.Where = []string{column + "!=heat"}
		wantError(t, text, o, "--where")
	}
	wantError(t, csvTable("time,probe,_value,_field,_measurement", "a,1,used,mem", "a,2,used,disk"),
		Options{NodeColumn: "probe", Where: []string{"_field=used"}}, "--where _measurement=disk")
	wantError(t, `{"data":{"time":1795428000,"value":1,"metric":"a"}}`+"\n"+`{"data":{"time":1795428000,"value":1,"metric":"b"}}`,
		Options{Node: "a"}, "--where data.metric=b")
	wantError(t, csvTable("time,host,value,metric", "a,1,x", "a,2,it's $(y)"), Options{}, `--where 'metric=it'\''s $(y)'`)

	wantError(t, csvTable("time,host,value,name", "a,1,cpu", "a,2,mem"), Options{}, "--where name=mem")
	wantWarning(t, csvTable("time,host,metric_value,metric_name,name", "a,1,http,login", "a,2,http,cart"), Options{}, "")
	wantWarning(t, csvTable("time,host,value,type", "a,1,cpu", "a,2,"), Options{}, "")
	wantWarning(t, csvTable("time,host,latency,type,variable", "a,1,GET,x", "a,2,PUT,y"), Options{}, "")
	wantWarning(t, csvTable("time,host,latency,name", "a,1,/cart", "a,2,http://shop/", "a,2,GET /pay"), Options{}, "")
	wantError(t, csvTable("time,host,value,name", "a,1,/cpu/load", "a,2,/mem/bytes"), Options{}, "--where name=/mem/bytes")
	wantError(t, csvTable("time,host,measure_value::double,measure_name", "a,1,cpu", "a,2,mem"), Options{}, "--where measure_name=mem")
	wantWarning(t, csvTable("timestamp,node,value,measurement", "a,1,1", "a,2,2", "a,2,3"), Options{}, "")
}

func TestRead_RefusesLikelyMixturesUnlessConfirmed(t *testing.T) {
	confirmed := Options{LabelColumns: []string{noColumn}}
	f := func(text string) {
		t.Helper()
		wantError(t, text, Options{}, "add --label-column none")
		wantWarning(t, text, confirmed, "")
	}
	f(csvTable("timestamp,node,value,name", "a,1,cpu", "a,2,mem"))
	f(csvTable("time,host,value,type", "a,1,cpu", "a,2,mem"))
	f(csvTable("time,host,value,sensor", "a,1,1", "a,2,2"))
	f(csvTable("time,host,value,measurement", "a,1,1", "a,2,2", "a,3,1"))
	f(`{"time":1795428000,"host":"a","value":1,"tags":{"metric":"x"}}` + "\n" + `{"time":1795428000,"host":"a","value":1,"tags":{"metric":"y"}}`)

	wantError(t, csvTable("time,host,value,metric", "a,1,cpu", "a,2,mem"), confirmed, "would be mixed")
}

// A second message ends the reading only after the last row, and only if nothing else is in doubt.
func TestRead_ReturnsAllRowsBeforeMixedError(t *testing.T) {
	line := func(message string, status int) string {
		return fmt.Sprintf(`{"time":1795428000,"host":"a","duration":1,"status":%d,"msg":%q}`+"\n", status, message)
	}
	text := line("done", 200) + line("done", 200) + line("failed", 500) + strings.Repeat(line("done", 200), 2*kindSampleRows)

	rows, _, err := readAll(strings.NewReader(text), Options{})
	if mixed, ok := errors.AsType[*MixedError](err); !ok || mixed.Line != 3 || len(rows) != 3+2*kindSampleRows {
		t.Errorf("two messages give %d rows and %v; want all rows and a *MixedError for line 3", len(rows), err)
	}
	wantError(t, text, Options{}, `line 3: the column "msg" has "done", "failed", which would be mixed in one metric: `+
		"if they are one measurement, add --label-column none; otherwise choose one, as with --where msg=failed")

	wantError(t, text, Options{Metric: "m", LabelColumns: []string{"status"}}, `line 3: the column "msg"`)

	wantError(t, csvTable("time,host,value,type,count", "a,1,x,2", "a,2,y,3"), Options{}, "--count-column count")
	wantError(t, csvTable("time,host,value,type,metric", "a,1,x,cpu", "a,2,y,cpu", "a,3,y,mem"), Options{}, "--where metric=mem")
}

func TestRead_ComparesMeasurementsWithinANode(t *testing.T) {
	for _, column := range []string{"sensor", "type", "name"} {
		text := csvTable("time,host,value,"+column, "a,1,x", "b,2,y", "a,3,x", "b,4,y")
		wantWarning(t, text, Options{}, "")
		wantError(t, text+"1795428000,b,5,x\n", Options{}, `line 6: the column "`+column+`" has "y", "x", which`)
		wantError(t, text+"time,"+column+",host,value\n1795428000,y,a,5\n", Options{}, "line 7: ")
		wantError(t, text, Options{NodeColumn: noColumn, Node: "all"}, "line 3: ")
	}
	wantError(t, csvTable("time,web-1,web-2,name", "1,2,x", "1,2,y"), Options{Wide: true}, "--where name=y")

	// These columns name the measurement, whichever node or label set has it.
	for _, column := range []string{"metric", "variable"} {
		text := csvTable("time,host,value,group,"+column, "a,1,c,cpu", "b,2,m,memory")
		wantError(t, text, Options{}, "--where "+column+"=memory")
		wantError(t, text, Options{Metric: "m", LabelColumns: []string{"group"}}, "--where "+column+"=memory")
	}
	numbered := csvTable("time,host,value,group,measurement", "a,1,x,1", "a,1,y,1", "a,1,x,2", "a,1,y,2", "a,1,x,3")
	wantWarning(t, numbered, Options{Metric: "m", LabelColumns: []string{"group"}}, "")
}

// Beyond the limit of memory, further nodes are compared with each other, so that none has two measurements unnoticed.
func TestRecordQuantity_BoundsItsMemory(t *testing.T) {
	seen := &quantityNames{firstByNode: map[string]string{}}
	filter := rowFilter{quantityNameColumns: []quantityNameColumn{{seen: seen}}}
	const nodes = 200
	long := strings.Repeat("x", 2*maxQuantityNamesBytes/nodes)
	for i := range nodes {
		filter.recordQuantity(&Row{Line: i + 1, Node: fmt.Sprint(i)}, []string{long}, -1)
	}
	filter.recordQuantity(&Row{Line: nodes + 1, Node: fmt.Sprint(nodes - 1)}, []string{"y"}, -1)

	if len(seen.firstByNode) > nodes/2+1 || seen.mixedLine != nodes+1 {
		t.Errorf("%d nodes are kept, and line %d is mixed; want at most %d, and line %d", len(seen.firstByNode), seen.mixedLine, nodes/2+1, nodes+1)
	}
}

func TestRead_Where(t *testing.T) {
	text := csvTable("time,host,value,status,method", "a,1,200,GET", "a,2,201,GET", "a,3,500,PUT", "a,-,,GET")
	where := func(conditions ...string) Options { return Options{Where: conditions} }
	wantRows(t, text, where("status=200", "status=201"), rowsAtFixedTime("a 1", "a 2")...)
	wantRows(t, text, where("status=200", "4=500", "method=PUT"), rowsAtFixedTime("a 3")...)
	wantRows(t, text, where("value!=-", "status!=201"), rowsAtFixedTime("a 1", "a 3")...)
	wantRows(t, text+"noon,a,4,404,GET\nnoon,a,4,200,GET\n", where("status=200"), rowsAtFixedTime("a 1", "rejected 7")...)

	wantWarning(t, text, where("status=200", "method=GET"), "")
	wantError(t, text, where("method!=put"), `has "PUT", but not "put"`)
	wantWarning(t, text, where("status=2000"), `--where status=2000 matches no row; the column has "200", "201", "500", ""`)
	wantWarning(t, text, where("status=200", "status=ok"), "--where status=ok matches no row")
	wantWarning(t, text, where("status!=404"), "--where 'status!=404' excludes no row")
	wantWarning(t, text, where("status=200", "method=PUT"), "no row meets all conditions")
}

func TestRead_LabelColumns(t *testing.T) {
	labels := func(metric string, columns ...string) Options { return Options{Metric: metric, LabelColumns: columns} }
	wantRows(t, csvTable("time,host,took,status,cs-uri", `a,1,200,"/a""b"`, "a,2,500,"), labels(`m{env="test"}`, "status", "cs-uri"),
		rowsAtFixedTime(`a 1 m{cs_uri="/a\"b",env="test",status="200"}`, `a 2 m{env="test",status="500"}`)...)
	wantRows(t, "1795428000,a,1,200\n", labels("m", "code=4"), rowsAtFixedTime(`a 1 m{code="200"}`)...)
	wantRows(t, `{"time":1795428000,"host":"a","value":1,"tags":{"status":200}}`, labels("m", "tags.status"), rowsAtFixedTime(`a 1 m{status="200"}`)...)
	wantRows(t, csvTable("time,web-1,web-2,dc", "1,2,eu"), labels("m", "dc"), rowsAtFixedTime(`web-1 1 m{dc="eu"}`, `web-2 2 m{dc="eu"}`)...)
	wantRows(t, csvTable("time,host,value,_field", "a,1,x", "a,2,y"), labels("m", "_field"), rowsAtFixedTime(`a 1 m{field="x"}`, `a 2 m{field="y"}`)...)
	wantRows(t, csvTable("time,host,value,url", "a,1,"+strings.Repeat("x", 257), "a,1,\x01", "a,1,x"), labels("m", "url"), rowsAtFixedTime("rejected 2", "rejected 3", `a 1 m{url="x"}`)...)

	text := csvTable("time,host,value,url,状态", "a,1,,x")
	wantWarning(t, text, labels("m", "url"), "--label-column has no effect for url")
	wantError(t, text, labels("m", "状态"), "--label-column 'NAME=状态'")
	wantError(t, text, labels("m", "url", "url=host"), "a valid, unique label name")
	wantError(t, text, labels(`m{url="x"}`, "url"), "given twice")
	wantError(t, text, labels("m", "value"), `"value" is left out, because --label-column has it`)
	wantError(t, text, labels("m", "path"), `no column "path"`)

	var ids []string
	for i := range maxLabelSets + 1 {
		ids = append(ids, fmt.Sprint("a,1,r", i))
	}
	wantWarning(t, csvTable("time,host,value,id", ids[1:]...), labels("m", "id"), "")
	if _, _, err := readAll(strings.NewReader(csvTable("time,host,value,id", ids...)), labels("m", "id")); err == nil || !strings.Contains(err.Error(), "more than 10000") {
		t.Errorf("%d label sets give %v", len(ids), err)
	}
}

func TestDescribeFormat_NamesUnusedColumns(t *testing.T) {
	f := func(text string, o Options, want string) {
		t.Helper()
		_, form, err := readAll(strings.NewReader(text), o)
		_, unused, _ := strings.Cut(form, "; unused ")
		if err != nil || strings.TrimSuffix(unused, " (see --label-column)") != want {
			t.Errorf("%.200q is described as %q, %v; want the unused columns %s", text, form, err, want)
		}
	}
	text := csvTable("time,host,value,route,status,id,dc,unit", "a,1,/,200,1,eu,ms", "b,1,/,500,2,eu,s", "a,2,/x,200,3,eu,ms", "b,2,/x,200,4,eu,s")
	f(text, Options{}, `"route", "status"`)
	f(text+text, Options{}, `"route", "status", "id"`)
	f(text, Options{Metric: "m", LabelColumns: []string{"route"}}, `"status"`)
	f(text, Options{Where: []string{"status=200"}}, "")
	f(csvTable("time,web-1,web-2,dc", "1,2,eu", "2,1,us", "1,2,eu", "2,1,us"), Options{Wide: true}, `"dc"`)
	f(strings.Repeat("1795428000,a,1,200\n1795428000,a,1,500\n", 2), Options{NodeColumn: "2", ValueColumn: "3"}, "4")

	const object = `{"time":1795428000,"host":"a","value":1,"res":{"code":%d}}` + "\n"
	f(strings.Repeat(fmt.Sprintf(object+object, 200, 500), 2)+`{"msg":"stopping"}`, Options{}, `"res.code"`)

	x, y := "a,1"+strings.Repeat(",x", 7), "a,1"+strings.Repeat(",y", 7)
	f(csvTable("time,host,value,a\x1b\\z,b,c,d,e,f,g", x, y, x, y), Options{}, `"a \\z", "b", "c", "d", "e" and 2 more`)

	var ids []string
	for i := range 4 * maxLabelLikeValues {
		ids = append(ids, fmt.Sprintf("a,1,r%d,r%d", i%maxLabelLikeValues, i%(maxLabelLikeValues+1)))
	}
	f(csvTable("time,host,value,few,many", ids...), Options{}, `"few"`)
}

func TestRead_FlagsMatchRespelledColumns(t *testing.T) {
	o := Options{Metric: "m", TimeColumn: "seen_at", NodeColumn: "probe-id", ValueColumn: "round_trip",
		Where: []string{"metric_name=rtt"}, LabelColumns: []string{"code=status_code"}}
	want := rowsAtFixedTime(`a 1 m{code="200"}`)
	wantRows(t, csvTable("Seen At,Probe ID,Round Trip (ms),Metric Name,StatusCode", "a,1,rtt,200", "a,2,dns,200"), o, want...)
	wantRows(t, `{"seenAt":1795428000,"probeId":"a","roundTrip":1,"metricName":"rtt","statusCode":200}`, o, want...)

	text := csvTable("time,node,a_b,a-b,wait_us", "n,1,2,3")
	wantRows(t, text, Options{ValueColumn: "A-B"}, rowsAtFixedTime("n 2")...)
	wantError(t, text, Options{ValueColumn: "ab"}, "both match")
	wantError(t, text, Options{ValueColumn: "wait_ms"}, "no column")
}
