package datafile

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// pingOutput returns a run of ping with the given lines between its title and its summary.
func pingOutput(lines ...string) string {
	return "PING 192.0.2.7 (192.0.2.7) 56(84) bytes of data.\n" + strings.Join(lines, "\n") + "\n\n--- 192.0.2.7 ping statistics ---\n" +
		"3 packets transmitted, 3 received, 0% packet loss, time 411ms\nrtt min/avg/max/mdev = 1.250/1.250/1.250/0.000 ms\n"
}

const pingReply = "64 bytes from 192.0.2.7: icmp_seq=1 ttl=57 time=1.250 ms"

func TestRead_Ping(t *testing.T) {
	testenv.Long(t)
	at := time.Unix(1795428000, 0)
	named := Options{Metric: "rtt_us", Node: "a", At: at, ValueColumn: "time"}
	for _, reply := range []string{
		pingReply,
		pingReply + " (DUP!)",
		"64 bytes from gw.example (192.0.2.7): icmp_seq=1 ttl=57 time=1,25 ms",
		"64 bytes from 192.0.2.7: seq=0 ttl=57 time=1.250 ms",
		"16 bytes from 2001:db8::7, icmp_seq=0 hlim=57 time=1.250 ms",
		"Reply from 192.0.2.7: bytes=32 time=1.25ms TTL=57",
	} {
		for _, count := range []int{1, 5} {
			run := pingOutput(slices.Repeat([]string{reply}, count)...)
			for _, text := range []string{run, run + run, strings.Repeat(reply+"\r\n", count)} {
				wantRows(t, text, named, slices.Repeat(rowsAtFixedTime("a 1250"), strings.Count(text, reply))...)
				for _, o := range []Options{{Node: "a"}, {Node: "a", At: at}, {Node: "a", TimeColumn: "1"}} {
					wantError(t, text, o, "name the key of the value with --value-column")
				}
			}
		}
	}

	lossy := pingOutput(pingReply, "no answer yet for icmp_seq=2", "Reply from 192.0.2.7: bytes=32 time<1ms TTL=57", pingReply)
	wantRows(t, lossy, named, rowsAtFixedTime("a 1250", "rejected 4", "a 1250")...)
	const skipped = `skipped lines without "time": 5`
	if _, form, err := readAll(strings.NewReader(lossy), named); !strings.HasSuffix(form, skipped) || err != nil {
		t.Errorf("the format is %q (%v), want it to end in %q", form, err, skipped)
	}
}

func TestRead_TimeBeforeKeys(t *testing.T) {
	for _, prefix := range []string{
		"[1795428000.250000]", "1795428000", "2026-11-23T11:00:00+01:00 router:", "2026/11/23 10:00:00 INFO", "2026-11-23 10:00:00,123 WARN",
		"2026-11-23 10:00:00 ERR", "2026-11-23 10:00:00 GET", "2026-11-23 11:00:00 +0100", "Mon Nov 23 10:00:00 UTC 2026:", "[2026-11-23 10:00:00]",
	} {
		text := pingOutput(slices.Repeat([]string{prefix + " " + pingReply + " at=info"}, 6)...)
		for _, column := range []string{"", "1"} {
			wantRows(t, text, Options{Metric: "m_us", Node: "a", TimeColumn: column, ValueColumn: "time"}, slices.Repeat(rowsAtFixedTime("a 1250"), 6)...)
			wantError(t, text, Options{Node: "a", TimeColumn: column}, "--value-column")
		}
	}
	wantError(t, "Nov 23 10:00:00 web-1 app: took=5ms\n", Options{Node: "a", ValueColumn: "took"}, "--at TIME")
}

func TestRead_KeyValueLines(t *testing.T) {
	o := Options{Metric: "m_ms", ValueColumn: "took"}
	f := func(text string, want ...string) {
		t.Helper()
		wantRows(t, text, o, rowsAtFixedTime(want...)...)
	}
	f("ts=1795428000 host=a took=5ms\ntook=1m30s extra=1 host=b ts=1795428000\n# ts=1795428000 host=a took=5ms\n", "a 5", "b 90000")
	f(`time="2026-11-23 10:00:00" msg="it \"took=9s\", once" host="\u0061" took="5 ms"`, "a 5")
	f("time=2026-11-23 10:00:00, host=a, took=2 s, ok=true", "a 2000")
	f("date=2026-11-23\ttime=11:00:00+01:00\thost=a\ttook=2\tunit=s", "a 2000")
	f("ts=1795428000 host=a took=5 x=1 x=2\nts=1795428000 host=a took=5 took=6\nts=1795428000 host=a took=\n"+
		"ts=1795428000 host=a msg=\"cut took=5\nhost=a took=5\n", "a 5", "rejected 2", "rejected 3", "rejected 4", "rejected 5")

	wantRows(t, "ts=1795428000 msg=connected host=db\nts=1795428000 größe=5 code=200\nts=1795428000 größe=6 code=500\n",
		Options{Metric: "m", Node: "a", ValueColumn: "größe", Where: []string{"code!=500"}, LabelColumns: []string{"code"}}, rowsAtFixedTime(`a 5 m{code="200"}`)...)
	wantRows(t, "2026-11-23 10:00:00 a took=5 n=3", Options{TimeColumn: "1,2", NodeColumn: "3", ValueColumn: "took", CountColumn: "n"}, rowsAtFixedTime("a 5 x3")...)
	wantRows(t, "put cpu 1795428000 5 host=a", Options{TimeColumn: "3", ValueColumn: "4", NodeColumn: "host"}, rowsAtFixedTime("a 5")...)

	wantError(t, "ts=1795428000 took=5", o, "--node NAME")
	wantError(t, "ts=1795428000 host=a tok=5", o, `--value-column: "ts", "tok"`)
	wantError(t, "ts=1795428000 took=5", Options{ValueColumn: "took", NodeColumn: "pod"}, `no key "pod"`)
	wantError(t, "ts=1795428000 host=a metric=x took=5\nts=1795428000 host=a metric=y took=5\n", o, "would be mixed")

	rejected := rejectedFile(t, "ts=1795428000 host=a took=5ms\nts=1795428000 host=a took=6ms\nhost=b took=XXX ts=1795428000\n", o)
	wantRows(t, rejected, Options{Metric: o.Metric}, "rejected 3")
	wantRows(t, strings.Replace(rejected, "XXX", "2s", 1), Options{Metric: o.Metric}, rowsAtFixedTime("b 2000")...)
}

func TestRead_AnyRecordsOfSlog(t *testing.T) {
	testenv.Long(t)
	words := rapid.SampledFrom([]string{"a", " ", ",", ";", "|", `"`, `\`, "\n", "\t", "[", " : ", "5", " ms", " req.took ", " req.took=9s ", "é"})
	rapid.Check(t, func(t *rapid.T) {
		drawText := func() string { return strings.Join(rapid.SliceOfN(words, 0, 5).Draw(t, "text"), "") }
		var log strings.Builder
		var want []string
		handler := slog.NewTextHandler(&log, nil)

		for i := range rapid.Int64Range(1, 6).Draw(t, "records") {
			record := slog.NewRecord(time.Unix(1795428000+i, 0), slog.LevelInfo, drawText(), 0)
			attrs := []slog.Attr{slog.String("host", "a"), slog.String("a note", drawText())}
			if i == 0 || rapid.Bool().Draw(t, "has a value") {
				took := rapid.Int64Range(0, 1e13).Draw(t, "took")
				attrs = append(attrs, slog.Group("req", "took", time.Duration(took)))
				want = append(want, fmt.Sprintf("%d a %d", record.Time.Unix(), took))
			}

			record.AddAttrs(rapid.Permutation(attrs).Draw(t, "order")...)
			if err := handler.Handle(t.Context(), record); err != nil {
				t.Fatal(err)
			}
		}

		got, form, err := readAll(strings.NewReader(log.String()), Options{Metric: "m_ns", ValueColumn: "req.took", LabelColumns: []string{"none"}})
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("%s(%s) gives\n%q, %v; want\n%q", log.String(), form, got, err, want)
		}
	})
}

func TestRead_TableWithKeysStaysATable(t *testing.T) {
	o := Options{Node: "a", ValueColumn: "took"}
	wantRows(t, "took=60\ntime,took,note\n1795428000,5,it took=9\n", o, rowsAtFixedTime("a 5")...)
	wantRows(t, "took=60\nruns=3\ntime,took\n", o)
	wantError(t, "took=60\ntime,took\n03/04/2026,5\n", o, "--time-format")

	wantRows(t, "1795428000,5,"+pingReply, Options{Node: "a"}, rowsAtFixedTime("a 5")...)
	wantRows(t, "1795428000 "+pingReply, Options{Node: "a", ValueColumn: "2"}, rowsAtFixedTime("a 64")...)
	wantError(t, "1795428000 5 took=9ms", Options{Node: "a"}, "use --value-column 2 or --value-column took")
	wantRows(t, "1795428000 5 took=9ms", Options{Node: "a", ValueColumn: "2"}, rowsAtFixedTime("a 5")...)
	wantRows(t, "1795428000 5 took=9ms", Options{Node: "a", ValueColumn: "took"}, rowsAtFixedTime("a 9")...)
	wantWarning(t, "1795428000 5 status=200", Options{Node: "a"}, "")
}

func TestRead_HeaderWithoutRows(t *testing.T) {
	const header = "time,node,value\n"
	wantRows(t, header, Options{})
	wantRows(t, "Report 7\nFrom,2026-11-23\nTo,2026-11-24,rows,0\n"+header, Options{})
	wantError(t, "1795428000,5\n1795428001,6,a,b\n"+header, Options{}, "line 1 above it looks like data")
	wantError(t, "[1795428000] took=5\n[1795428001] took=6\nmean latency unknown\n", Options{Node: "a", TimeColumn: "1"}, "line 1 above it looks like data")
}

func TestRead_AveragesWithCounts(t *testing.T) {
	o := Options{Node: "a", At: time.Unix(1795428000, 0), ValueColumn: "Average"}
	wantError(t, "Label,# Samples,Average,Max\nhome,90,120,900\ncart,10,300,1900\n", o, `the column "Average" seems to summarise`)
}

func TestRead_WordAfterTheValue(t *testing.T) {
	accessLog := func(words string) (text string) {
		for word := range strings.FieldsSeq(words) {
			text += `192.0.2.1 - - [23/Nov/2026:10:00:00 +0000] "GET / HTTP/1.1" 200 5 "-" "curl" rt=2 ` + word + "\n"
		}
		return text
	}
	o := Options{Metric: "m_seconds", Node: "a", ValueColumn: "rt"}

	for _, countries := range []string{"US DE US", "US US US", "HR DE HR"} {
		wantRows(t, accessLog(countries), o, rowsAtFixedTime("a 2", "a 2", "a 2")...)
	}
	wantRows(t, "ts=1795428000 rt=2000 MS\nts=1795428000 rt=2s OK\n", o, rowsAtFixedTime("a 2", "a 2")...)
	wantError(t, "ts=1795428000 rt=2 US\n", o, "use --unit us, or --label-column country=3")
	wantError(t, "ts=1795428000 rt=2 DE\nts=1795428000 rt=2 HR\n", o, "a unit of time or a country")

	unit, country := o, o
	unit.Unit = "us"
	country.LabelColumns = []string{"country=3"}
	wantRows(t, "ts=1795428000 rt=2000 US\nts=1795428000 rt=2 MS\n", unit, rowsAtFixedTime("a 0.002", "a 0.002")...)
	wantRows(t, "ts=1795428000 rt=2 US\n", country, `1795428000 a 2 m_seconds{country="US"}`)

	for _, units := range []string{"us us", "s ms", "ms - ms", "us us u"} {
		wantError(t, accessLog(units), o, "state it with --unit")
	}
	o.TimeColumn = "4"
	wantRows(t, accessLog("s ms"), o, rowsAtFixedTime("a 2", "a 0.002")...)
}

func TestRead_RefusesMixedMessages(t *testing.T) {
	const request, query = "ts=1795428000 msg=request took=40\n", "ts=1795428000 msg=query took=2\n"
	o := Options{Node: "a", ValueColumn: "took"}
	wantError(t, request+query, o, "--where msg=query")
	wantError(t, `{"ts":1795428000,"message":"a","took":4}`+"\n"+`{"ts":1795428000,"message":"b","took":2}`, o, "--where message=b")
	wantWarning(t, "ts=1795428000 msg=starting\n"+request, o, "")
	wantWarning(t, "ts=1795428000 msg=/a took=1\nts=1795428000 msg=/b took=1\n", o, "")
	wantRows(t, request+"ts=1795428000 msg=request msg=b took=2\n", o, rowsAtFixedTime("a 40", "a 2")...)
	wantWarning(t, "ts=1795428000 msg=\"job 17 done\" took=1\nts=1795428000 msg=\"job a4 done\" took=1\n", o, "")
	wantRows(t, `{"ts":1795428000,"msg":"a","took":4}`+"\n"+`{"ts":1795428000,"msg":"stopping"}`, o, rowsAtFixedTime("a 4", "rejected 2")...)

	o.Where = []string{"msg=request"}
	wantWarning(t, request+query, o, "")
}

func TestRead_RepeatedKeyByItsPosition(t *testing.T) {
	const line = "time=2026-11-23T10:00:00Z level=INFO msg=\"request served\" time=12ms\n"
	for _, column := range []string{"", "1", "time"} {
		wantRows(t, line+line, Options{Metric: "m_ms", Node: "a", TimeColumn: column, ValueColumn: "4"}, rowsAtFixedTime("a 12", "a 12")...)
	}
}

func TestRead_RefusesTextCutInSingleQuotes(t *testing.T) {
	const line = "ts=1795428000 msg='it is' request='GET /a' user='bob' took=5\n"
	wantError(t, line, Options{Metric: "m", Node: "a", ValueColumn: "took", LabelColumns: []string{"request"}}, "select field 4 by its number")
	wantWarning(t, line, Options{Metric: "m", Node: "a", ValueColumn: "took", LabelColumns: []string{"request=4"}}, "")
	wantWarning(t, line, Options{Metric: "m", Node: "a", ValueColumn: "took", LabelColumns: []string{"user"}}, "")
}
