package datafile

import (
	"strings"
	"testing"
	"time"
)

// untimed adds the flags that a file without times and nodes needs.
func untimed(o Options) Options {
	o.Node, o.At = "a", time.Unix(1795428000, 0)
	return o
}

// wantValues checks the values of a file without times, as in "5 7" or "5x10 7x30".
func wantValues(t *testing.T, text string, o Options, values string) {
	t.Helper()
	var want []string
	for _, v := range strings.Fields(values) {
		want = append(want, "1795428000 a "+strings.Replace(v, "x", " x", 1))
	}
	wantRows(t, text, untimed(o), want...)
}

func TestRead_HeaderWithNumbers(t *testing.T) {
	f := func(text, column string) {
		t.Helper()
		o := Options{ValueColumn: column, NodeColumn: noColumn}
		wantValues(t, text, o, "20 21")
		wantWarning(t, text, untimed(o), "")

		o.Header = WithHeader
		wantValues(t, text, o, "20 21")
		wantWarning(t, text, untimed(o), "")
	}
	doubtful := func(text string) {
		t.Helper()
		o := Options{ValueColumn: "3", NodeColumn: noColumn}
		wantError(t, text, untimed(o), "use --header or --no-header")

		o.Header = WithHeader
		wantValues(t, text, o, "20 21")
	}
	f("run,16\n1,20\n2,21\n", "2")
	f("Results,\nrun,16\n1,20\n2,21\n", "2")
	f("Results\nrun,16\n20,1\n21,2\n", "1")
	f("run 16\n1 20\nrun 16\n2 21\n", "2")
	f("Dauer,16\n20,15\n21,17\n", "1")
	doubtful("Lauf,16,256\n1,0.5,20\n2,0.7,21\n")
	doubtful("Lauf;16;32;64\n1;15;20;70\n2;17;21;60\n")
	doubtful("host,50,99\nweb-1,2,20\nweb-2,3,21\n")
	doubtful("Land,2025,2026\nDE,2,20\nFR,3,21\n")
	f("Land,50%,90%\nDE,2,20\nFR,3,21\n", "3")
	doubtful("run,16,32,64\n,15,20,70\n,17,21,60\n")
	f("Lauf,16\n1,20\n2,21\n", "16")
	f(",0,1\n0,20,5\n1,21,6\n", "0")
	f(",0\n0,20\n1,21\n", "2")
	f(",0,1\nx,1,20\ny,0,21\n", "3")
	doubtful("0,1,2\n0.5,1.5,20\n0.7,1.1,21\n")

	wantValues(t, "run,16\n1,2\n2,3\n3,4\nTotal,9\n", Options{ValueColumn: "2"}, "2 3 4 9")

	// An index may exceed 32 bits.
	wantValues(t, ",0\n5000000000,20\n5000000001,21\n", Options{ValueColumn: "2", NodeColumn: noColumn, TimeColumn: noColumn}, "20 21")

	// A flag with a name needs no guess.
	for _, name := range []string{"p", "0.5", "90%"} {
		text := "Lauf," + name + ",3\n1,20,3\n2,21,4\n"
		wantValues(t, text, Options{ValueColumn: name}, "20 21")
		wantWarning(t, text, untimed(Options{ValueColumn: name}), "")
	}

	const timed = "day,50%,90%,note\n,s,s,\n2026-11-23 10:00,1,2,x\n"
	wantRows(t, timed, Options{Node: "a", ValueColumn: "3", Metric: "m_ms"}, "1795428000 a 2000")
	wantRows(t, timed, Options{Node: "a", ValueColumn: "90%", Metric: "m_ms"}, "1795428000 a 2000")
}

func TestRead_UnusualFirstRowIsKept(t *testing.T) {
	f := func(first, below, advice string) {
		t.Helper()
		text, o := first+",4096\n"+below+",20\n"+below+",21\n", Options{ValueColumn: "3", NodeColumn: noColumn}
		if advice != "" {
			wantError(t, text, untimed(o), advice)
			o.Header = WithoutHeader
		}
		wantValues(t, text, o, "4096 20 21")
	}
	for _, first := range []string{"200,16", ",17", "-,16", "n/a,16", "NULL,16", "<1,16", "5ms,16"} {
		f(first, "200,1", "")
	}
	for _, first := range []string{"timeout,16", "ERR,16", "warmup,16", "gateway,17", "main,1", "a3f9,8192"} {
		f(first, "200,1", "use --header or --no-header")
	}
	f("server,16", "client,1", "")
	f("us,16", "eu,1", "")
	f("id,web", "1,web", "")
	f("50%,16", "20%,1", "")

	wantValues(t, "latency,\n16,run\n20,1\n21,2\n", Options{}, "16 20 21")
	wantValues(t, "threads,16\n,latency\n0,20\n1,21\n", Options{}, "20 21")
	wantValues(t, "kind,ms\nkind,20\nother,21\n", Options{Where: []string{"kind=kind"}}, "20")
	wantValues(t, "run,16\n1,20\nfailed,21\n", Options{ValueColumn: "2"}, "16 20 21")
	wantError(t, ",0\n200,1.5\n200,2.5\n", untimed(Options{ValueColumn: "2"}), "--no-header")
	wantError(t, "0,1\n0.5,0.8\n1.5,0.1\n", untimed(Options{ValueColumn: "2"}), "--no-header")
	wantValues(t, "0,1,2\n1,2,3\n0,1,3\n", Options{ValueColumn: "3"}, "2 3 3")
	wantError(t, "2025,2026\n2024,2027\n", untimed(Options{ValueColumn: "2"}), "--no-header")
	wantRows(t, "1795428000,run,16\n1795428000,1,20\n", Options{Node: "a", ValueColumn: "3"}, rowsAtFixedTime("a 16", "a 20")...)
	wantRows(t, "noon,a,16\n1795428000,a,20\n", Options{}, rowsAtFixedTime("rejected 1", "a 20")...)
}

func TestRead_HeaderFlags(t *testing.T) {
	with, without := Options{Header: WithHeader}, Options{Header: WithoutHeader}
	wantValues(t, "# run\n0\n0\n1\n", with, "0 1")
	wantValues(t, "ms\n5\n", with, "5")
	wantValues(t, "# run,ms\n1,5\n2,6\n", Options{Header: WithHeader, ValueColumn: "2"}, "5 6")
	wantError(t, "time,value\n0,5\n", untimed(without), "the value could be in 1")
	wantValues(t, ",ms\nx,5\n", with, "5")
	wantValues(t, "Lauf Dauer\nx 5\n", with, "5")
	wantValues(t, "run,16\n1,20\n", Options{Header: WithoutHeader, ValueColumn: "2"}, "16 20")
	wantWarning(t, "timeout,16\n1,20\n", untimed(Options{Header: WithoutHeader, ValueColumn: "2"}), "")

	wantRows(t, "Tag,Ort,7\n1795428000,a,5\n", with, "1795428000 a 5")
	wantRows(t, "1795427000,a,7\n1795428000,a,5\n", with, "1795428000 a 5")
	wantRows(t, "Title\ntime,node,value\n1795428000,a,5\n", without, "rejected 2", "1795428000 a 5")
	wantWarning(t, `{"time":1795428000,"host":"a","value":1}`, with, "no effect")

	// 2 is the name of the fourth column.
	const pandas = ",0,1,2\n0,5,6,7\n"
	wantError(t, pandas, untimed(Options{ValueColumn: "2"}), "add --header to select columns by name")
	wantValues(t, pandas, Options{ValueColumn: "2", Header: WithHeader}, "7")
}

func TestRead_RejectedRowsKeepTheirHeader(t *testing.T) {
	f := func(text string, o Options, want string) {
		t.Helper()
		corrected := strings.Replace(rejectedFile(t, text, o), "XXX", "9", 1)
		for _, mode := range []HeaderMode{DetectHeader, WithHeader, WithoutHeader} {
			wantRows(t, corrected, Options{Header: mode}, want)
		}
	}
	const nine = "1795428000 a 9"
	f("7,8\n5,6\n5,XXX\n", untimed(Options{Header: WithHeader, ValueColumn: "8"}), nine)
	f("run,16\n1,20\n2,XXX\n", untimed(Options{ValueColumn: "2"}), nine)
	f("run,XXX\n1,20\n", untimed(Options{Header: WithoutHeader, ValueColumn: "2"}), nine)
	f("# ms count\n5 1\nXXX 3\n", untimed(withCounts), nine+" x3")
	f(",0,1\n1795428000,5,6\n1795428000,5,XXX\n", Options{Node: "a", ValueColumn: "1"}, nine)
}

func TestOpen_FlagFindsItsColumn(t *testing.T) {
	for _, top := range []string{"ms count", "# ms count", "Run 3, of today\nms count", "ms count\n-- -----"} {
		wantValues(t, top+"\n5 10\n7 30\n", withCounts, "5x10 7x30")
	}
	wantValues(t, "# ms,count\n5,10\n7,30\n", withCounts, "5x10 7x30")
	wantValues(t, "ms count\n5,5 10\n7,5 30\n", withCounts, "5.5x10 7.5x30")
	wantValues(t, "ms code\n5 ok\n7 bad\n", Options{Where: []string{"code=ok"}}, "5")
	for _, top := range []string{"", "# run of 2026-03-02\n", "# run of today\n"} {
		wantValues(t, top+"     10 5\n     30 7\n", Options{ValueColumn: "2", CountColumn: "1"}, "5x10 7x30")
		wantValues(t, top+"10,5\n30,7\n", Options{ValueColumn: "2", CountColumn: "1"}, "5x10 7x30")
	}

	// If the file does not load, the error names the real cause.
	wantError(t, "ms count\n5 10\n", withCounts, "--at TIME")
	wantError(t, "# ms count\n5 10\n6 20\n", withCounts, "no column for the time: name it")
	wantError(t, "# run\n5,10\n6,10\n", Options{ValueColumn: "2"}, "--at TIME")
	wantError(t, "ms count\n5 10\n", untimed(Options{CountColumn: "hits"}), `no column "hits" in the header "ms", "count"`)
	wantError(t, "time ms\n0 5\n1 6\n", untimed(Options{ValueColumn: "ms"}), "is an offset from --at")
	wantError(t, "ms count\n1 5 10\n2 7 30\n", untimed(withCounts), `line 1 has "count"`)
	wantError(t, "7,8\n5,6\n", untimed(Options{ValueColumn: "8"}), `line 1 has "8"`)
	wantError(t, "0,8\n5,6\n", untimed(Options{ValueColumn: "0"}), `line 1 has "0"`)
	wantError(t, "#Fields: date time ms\n2026-11-23 10:00:00 1\n", Options{ValueColumn: "us"}, `in the header "date"`)
	wantError(t, "7,8\n5,6\n", untimed(Options{ValueColumn: "6"}), "the numbers 1 to 2")
	long := `{"time":1795428000,"host":"a","value":1,"note":"` + strings.Repeat("x", 100_000) + "\"}\n"
	wantError(t, strings.Repeat(long, 12)+`{"count":2}`, withCounts, "first mebibyte")
}
