package statsd

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// describeLine parses a line, and returns its metric and values as text, or the reason for
// rejecting it.
func describeLine(line string) string {
	var l Line
	err := l.Parse(line)
	var m window.Metric
	if err == nil && slices.ContainsFunc(l.Values, func(v Value) bool { return v.Kind.HasQuantiles() }) {
		m, err = l.Metric()
	}
	if bad := (*intake.Rejection)(nil); errors.As(err, &bad) {
		return "rejected: " + bad.Reason
	}
	var words []string
	if m != "" {
		words = append(words, string(m))
	}
	var kind Kind
	for _, v := range l.Values {
		if v.Kind != kind {
			words = append(words, v.Kind.String())
		}
		if kind = v.Kind; !kind.HasQuantiles() {
			continue
		}
		word := fmt.Sprint(v.Number)
		if v.Rate != 1 {
			word += fmt.Sprintf("@%v", v.Rate)
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// TestParse_Conforms checks the examples in the documentation of StatsD (github.com/statsd/statsd)
// and DogStatsD 1.0 to 1.3, and other lines that clients are known to send.
func TestParse_Conforms(t *testing.T) {
	f := func(line, want string) {
		t.Helper()
		if got := describeLine(line); got != want {
			t.Errorf("%q is %s, want %s", line, got, want)
		}
	}
	// StatsD.
	f("glork:320|ms", "glork timer 320")
	f("glork:320|ms|@0.1", "glork timer 320@0.1")
	f("gorets:1|c", "counter")
	f("gorets:1|c|@0.1", "counter")
	f("gaugor:333|g", "gauge")
	f("gaugor:-10|g", "gauge")
	f("gaugor:+4|g", "gauge")
	f("uniques:765|s", "set")
	f("uniques:a:b:c|s", "set")
	f("meter:5|m", "meter")

	// DogStatsD.
	f("page.views:1|c", "counter")
	f("fuel.level:0.5|g", "gauge")
	f("song.length:240|h|@0.5", "song_length histogram 240@0.5")
	f("users.uniques:1234|s", "set")
	f("users.online:1|c|#country:china", "counter")
	f("users.online:1|c|@0.5|#country:china", "counter")
	f("page.views:1:2:32|d", "page_views distribution 1 2 32")
	f("song.length:240:234|h|@0.5", "song_length histogram 240@0.5 234@0.5")
	f("page.views:1|g|#env:dev|c:83c0a99c0a54c0c187f461c7980e9b57f3f6a8b0c918c8d93df19a9de6f3fe1d", "gauge")
	f("request:1.5|d|#env:dev|c:ci-83c0a99c0a54", `request{env="dev"} distribution 1.5`)
	f("request:1.5|d|e:it-false,cn-nginx,pu-75a2b6d5|card:low", "request distribution 1.5")
	f("page.views:15|c|#env:dev|T1656581400", "counter")
	f("page.views:15|d|T1656581400", "rejected: timestamp")
	f("_e{21,36}:An exception occurred|Cannot parse CSV file from 10.0.0.17|t:warning|#err_type:bad_file", "event")
	f("_sc|Redis connection|2|#env:dev|m:Redis connection timed out after 10s", "service_check")

	// Numbers: integers stay integers, and decimals keep their value.
	f("a:-3|ms", "a timer -3")
	f("a:0|ms", "a timer 0")
	f("a:9223372036854775807|d", "a distribution 9223372036854775807")
	f("a:0.25|ms", "a timer 0.25")
	f("a:12.0|ms", "a timer 12")
	f("a:1e3|ms", "a timer 1000")
	f("a:+7|ms", "a timer 7")

	// Sections in any order, and sections that have no effect.
	f("a:1|ms|#b:c|@0.5", `a{b="c"} timer 1@0.5`)
	f("a:1|ms|@1", "a timer 1")
	f("a:1|ms|@1.0|#", "a timer 1")

	// Names and tags are mapped to dmt metrics and labels.
	f("web-1.page load/ms:1|ms", "web_1_page_load_ms timer 1")
	f("2xx:1|ms", "_2xx timer 1")
	f("größe:1|ms", "gr_uf6__udf_e timer 1")
	f("a:1|ms|#b,c:", `a{b="true",c=""} timer 1`)
	f("a:1|ms|#z:1,a:2", `a{a="2",z="1"} timer 1`)
	f("a:1|ms|#url:http://x:80/y", `a{url="http://x:80/y"} timer 1`)
	f(`a:1|ms|#b:say "hi" \o/`, `a{b="say \"hi\" \\o/"} timer 1`)
	f("a:1|ms|#b:c,,b:c,", `a{b="c"} timer 1`)
	f("a:1|ms|#kube.pod-name:p,1st:x", `a{_1st="x",kube_pod_name="p"} timer 1`)
	f("a:1|ms|#b:ü", `a{b="ü"} timer 1`)

	// Tags with several values, and internal tags that clients add for their agent.
	f("a:1|ms|#team:b,team:a,x:y,team:b", `a{team="a,b",x="y"} timer 1`)
	f("a:1|ms|#b.c:1,b-c:2", `a{b_c="1,2"} timer 1`)
	f("a:1|ms|#dd.internal.entity_id:8d5e,dd.internal.card:low,x:y", `a{x="y"} timer 1`)
	f("a:1|ms|#dd.internal.entity_id:8d5e", "a timer 1")

	// Several groups of values, each with its own type.
	f("a:1|ms:2|ms|@0.5:3|ms", "a timer 1 2@0.5 3")
	f("a:1:2|ms:3|h", "a timer 1 2 histogram 3")
	f("a:1|c:2|ms:3|c|@0.1:4|g", "a counter timer 2 counter gauge")
	f("a:1|ms:2|ms|@0.1|#x:y:z", `a{x="y:z"} timer 1 2@0.1`)
	f("a:1|c:2|c", "counter")

	// Tags in names: Influx, Librato, SignalFx, Graphite.
	f("a.b,x=y,z=1:1|ms", `a_b{x="y",z="1"} timer 1`)
	f("a.b#x=y,z=1:1|ms", `a_b{x="y",z="1"} timer 1`)
	f("a.b[x=y,z=1]:1|ms", `a_b{x="y",z="1"} timer 1`)
	f("a[x=y].b:1|ms", `a_b{x="y"} timer 1`)
	f("a.b;x=y;z=1:1|ms", `a_b{x="y",z="1"} timer 1`)
	f("a,x=y:1|ms|#x:z,b", `a{b="true",x="y,z"} timer 1`)
	f("a,x=:1|ms", `a{x=""} timer 1`)
	f("a,b:1|ms", "a_b timer 1")
	f("a[0]:1|ms", "a_0_ timer 1")
	f("a[x=y:1|ms", "a_x_y timer 1")
}

func TestParse_RejectsWithAReason(t *testing.T) {
	f := func(line, reason string) {
		t.Helper()
		if got := describeLine(line); got != "rejected: "+reason {
			t.Errorf("%.60q is %s, want it rejected: %s", line, got, reason)
		}
	}
	f("", "no_value")
	f("a", "no_value")
	f("a|ms", "no_value")
	f(":1|ms", "no_name")
	f("a:", "no_type")
	f("a:1", "no_type")
	f("a:1|", "bad_type")
	f("a:1|x", "bad_type")
	f("a:1|MS", "bad_type")
	f("a:1|ms ", "bad_type")
	f("a:|ms", "bad_value")
	f("a:x|ms", "bad_value")
	f("a:1:|d", "bad_value")
	f("a:1::2|d", "bad_value")
	f("a:NaN|ms", "bad_value")
	f("a:inf|ms", "bad_value")
	f("a:1e999|ms", "bad_value")
	f("a:0x10|ms", "bad_value")
	f("a:1_000|ms", "bad_value")
	f("a: 1|ms", "bad_value")
	f("a:1,5|ms", "bad_value")
	f("a:1|ms|@", "bad_rate")
	f("a:1|ms|@0", "bad_rate")
	f("a:1|ms|@-1", "bad_rate")
	f("a:1|ms|@1.01", "bad_rate")
	f("a:1|ms|@1e-7", "bad_rate")
	f("a:1|ms|@nan", "bad_rate")
	f("a:1|ms|@0x1p-3", "bad_rate")
	f("a:1|ms|0.5", "bad_section")
	f("a:1|ms|", "bad_section")
	f("a:1|ms|?x:y", "bad_section")
	f("a\x00:1|ms", "bad_name")
	f("a\xff:1|ms", "bad_name")
	f(strings.Repeat("n", window.MaxMetricBytes+1)+":1|ms", "bad_name")
	f("a:1|ms|#:x", "bad_tag")
	f("a:1|ms|#b:\x1b[2J", "bad_tag")
	f("a:1|ms|#b:\xff", "bad_tag")
	f("a:1|ms:2", "no_type")
	f("a:1|ms:", "no_type")
	f("a:1|ms:|ms", "bad_value")
	f("a:1|ms:2|x", "bad_type")
	f("a,\xff=1:1|ms", "bad_tag")
	f(",x=1:1|ms", "bad_name")
	f("a:1|ms|#b:"+strings.Repeat("v", window.MaxLabelValueBytes+1), "bad_tag")
	tags := make([]string, window.MaxLabels+1)
	for i := range tags {
		tags[i] = fmt.Sprint("t", i)
	}
	f("a:1|ms|#"+strings.Join(tags, ","), "bad_tag")
}

func TestParse_AllocatesNothingOnceWarm(t *testing.T) {
	line := "page.load:320:12|d|@0.1|#env:prod,canary"
	var l Line
	if n := testing.AllocsPerRun(100, func() {
		if err := l.Parse(line); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("%v allocations for a line", n)
	}
}

func BenchmarkParse(b *testing.B) {
	line := "page.load:320|ms|@0.1|#env:prod,canary"
	var l Line
	b.ReportAllocs()
	for b.Loop() {
		if err := l.Parse(line); err != nil {
			b.Fatal(err)
		}
	}
}
