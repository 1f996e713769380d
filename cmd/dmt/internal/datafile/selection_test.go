package datafile

import (
	"fmt"
	"strings"
	"testing"
)

// table returns a file with the header, and rows that begin with the time 1795428000.
func table(header string, rows ...string) string {
	return header + "\n1795428000," + strings.Join(rows, "\n1795428000,") + "\n"
}

// at returns the rows as readAll writes them, at the time 1795428000.
func at(rows ...string) (all []string) {
	for _, row := range rows {
		if !strings.HasPrefix(row, "refused") {
			row = "1795428000 " + row
		}
		all = append(all, row)
	}
	return all
}

func TestRead_NamedColumnsDoNotMixMeasurements(t *testing.T) {
	named := Options{Metric: "m", TimeColumn: "time", NodeColumn: "probe", ValueColumn: "_value"}
	for _, column := range []string{"_field", "_measurement", "metric", "Metric Name", "__name__", "variable"} {
		text := table("time,probe,_value,"+column, "a,1,gas", "a,40,damp", "a,70,heat")
		refuse(t, text, named, `"gas", "damp", "heat"`)

		o := named
		o.Where = []string{column + "=heat"}
		check(t, text, o, at("a 70")...)
		o.Where = []string{column + "!=heat"}
		refuse(t, text, o, "--where")
	}
	refuse(t, table("time,probe,_value,_field,_measurement", "a,1,used,mem", "a,2,used,disk"),
		Options{NodeColumn: "probe", Where: []string{"_field=used"}}, "--where _measurement=disk")
	refuse(t, `{"data":{"time":1795428000,"value":1,"metric":"a"}}`+"\n"+`{"data":{"time":1795428000,"value":1,"metric":"b"}}`,
		Options{Node: "a"}, "--where data.metric=b")
	refuse(t, table("time,host,value,metric", "a,1,x", "a,2,it's $(y)"), Options{}, `--where 'metric=it'\''s $(y)'`)

	refuse(t, table("time,host,value,name", "a,1,cpu", "a,2,mem"), Options{}, "--where name=mem")
	warn(t, table("timestamp,node,value,name", "a,1,cpu", "a,2,mem"), Options{}, "--where name=mem")
	warn(t, table("time,host,value,type", "a,1,cpu", "a,2,mem"), Options{}, "--where type=mem")
	warn(t, table("time,host,latency,type,variable", "a,1,GET,x", "a,2,PUT,y"), Options{}, "")
	warn(t, table("time,host,latency,name", "a,1,/cart", "a,2,http://shop/", "a,2,GET /pay"), Options{}, "")
	refuse(t, table("time,host,value,name", "a,1,/cpu/load", "a,2,/mem/bytes"), Options{}, "--where name=/mem/bytes")
	refuse(t, table("time,host,measure_value::double,measure_name", "a,1,cpu", "a,2,mem"), Options{}, "--where measure_name=mem")
	warn(t, table("timestamp,node,value,measurement", "a,1,1", "a,2,2"), Options{}, `"1", "2"`)
	warn(t, `{"time":1795428000,"host":"a","value":1,"tags":{"metric":"x"}}`+"\n"+`{"time":1795428000,"host":"a","value":1,"tags":{"metric":"y"}}`, Options{}, "--where tags.metric=y")
}

func TestRead_Where(t *testing.T) {
	text := table("time,host,value,status,method", "a,1,200,GET", "a,2,201,GET", "a,3,500,PUT", "a,-,,GET")
	where := func(conditions ...string) Options { return Options{Where: conditions} }
	check(t, text, where("status=200", "status=201"), at("a 1", "a 2")...)
	check(t, text, where("status=200", "4=500", "method=PUT"), at("a 3")...)
	check(t, text, where("value!=-", "status!=201"), at("a 1", "a 3")...)
	check(t, text+"noon,a,4,404,GET\nnoon,a,4,200,GET\n", where("status=200"), at("a 1", "refused 7")...)

	warn(t, text, where("status=200", "method=GET"), "")
	warn(t, text, where("status=2000"), `--where status=2000 matches no row; the column has "200", "201", "500", ""`)
	warn(t, text, where("status=200", "status=ok"), "--where status=ok matches no row")
	warn(t, text, where("status!=404"), "--where 'status!=404' excludes no row")
	warn(t, text, where("status=200", "method=PUT"), "no row meets all conditions")
}

func TestRead_LabelColumns(t *testing.T) {
	labels := func(metric string, columns ...string) Options { return Options{Metric: metric, LabelColumns: columns} }
	check(t, table("time,host,took,status,cs-uri", `a,1,200,"/a""b"`, "a,2,500,"), labels(`m{env="test"}`, "status", "cs-uri"),
		at(`a 1 m{cs_uri="/a\"b",env="test",status="200"}`, `a 2 m{env="test",status="500"}`)...)
	check(t, "1795428000,a,1,200\n", labels("m", "code=4"), at(`a 1 m{code="200"}`)...)
	check(t, `{"time":1795428000,"host":"a","value":1,"tags":{"status":200}}`, labels("m", "tags.status"), at(`a 1 m{status="200"}`)...)
	check(t, table("time,web-1,web-2,dc", "1,2,eu"), labels("m", "dc"), at(`web-1 1 m{dc="eu"}`, `web-2 2 m{dc="eu"}`)...)
	check(t, table("time,host,value,_field", "a,1,x", "a,2,y"), labels("m", "_field"), at(`a 1 m{field="x"}`, `a 2 m{field="y"}`)...)
	check(t, table("time,host,value,url", "a,1,"+strings.Repeat("x", 257), "a,1,\x01", "a,1,x"), labels("m", "url"), at("refused 2", "refused 3", `a 1 m{url="x"}`)...)

	text := table("time,host,value,url,状态", "a,1,,x")
	warn(t, text, labels("m", "url"), "--label-column has no effect for url")
	refuse(t, text, labels("m", "状态"), "--label-column 'NAME=状态'")
	refuse(t, text, labels("m", "url", "url=host"), "a label name of its own")
	refuse(t, text, labels(`m{url="x"}`, "url"), "given twice")
	refuse(t, text, labels("m", "value"), "has the values")
	refuse(t, text, labels("m", "path"), `no column "path"`)

	var ids []string
	for i := range maxLabelSets + 1 {
		ids = append(ids, fmt.Sprint("a,1,r", i))
	}
	warn(t, table("time,host,value,id", ids[1:]...), labels("m", "id"), "")
	if _, _, err := readAll(strings.NewReader(table("time,host,value,id", ids...)), labels("m", "id")); err == nil || !strings.Contains(err.Error(), "more than 10000") {
		t.Errorf("%d label sets give %v", len(ids), err)
	}
}
