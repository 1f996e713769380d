package intake

import (
	"bytes"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// countingTarget is a Target that counts the values added to it.
type countingTarget uint64

func (s *countingTarget) AddIntN(_ int64, n uint64)      { *s += countingTarget(n) }
func (s *countingTarget) AddN(_ float64, n uint64) error { *s += countingTarget(n); return nil }

// twoTargets admits two metrics at a time.
type twoTargets map[window.Metric]*countingTarget

func (t twoTargets) Open(m window.Metric) (Target, bool) {
	if len(t) == 2 {
		return nil, false
	}
	t[m] = new(countingTarget)
	return t[m], true
}

func (t twoTargets) Remembers(m window.Metric) bool { return t[m] != nil }

func TestIntake_DropsOnlyTheSeriesOfForgottenMetrics(t *testing.T) {
	targets := make(twoTargets)
	in := New(targets, 2, slog.New(slog.DiscardHandler))
	in.Describe = func(raw RawName, _ window.Metric) string { return raw.Name }
	add := func(m window.Metric) {
		t.Helper()
		s, err := in.Series(RawName{Name: string(m)}, func() (window.Metric, error) { return m, nil })
		if err == nil {
			err = s.Add(sketch.Int(7), 0.4)
		}
		if err != nil {
			t.Fatalf("add to %s: %v", m, err)
		}
	}

	for i := range 100 {
		m := window.Metric(fmt.Sprint("m", i))
		add("kept")
		add(m)
		delete(targets, m)
	}

	if got := *targets["kept"]; got != 250 {
		t.Errorf("100 values at the rate 0.4 count as %d, want 250", got)
	}
	if got := fmt.Sprint(len(in.seriesByMetric), len(in.seriesByRawName), len(in.collisions.firstNameByHash)); got != "2 2 2" {
		t.Errorf("series, raw names and spellings = %s, want 2 of each", got)
	}
}

func TestSeries_EquivalentNamesShareASeries(t *testing.T) {
	got := make(twoTargets)
	in := New(got, 2, slog.New(slog.DiscardHandler))
	add := func(name, labels string) error {
		s, err := in.Series(RawName{name, labels}, func() (window.Metric, error) {
			var all Labels
			for label := range strings.FieldsSeq(labels) {
				all.Add(label, "1")
			}
			return Metric(name, all)
		})
		if err != nil {
			return err
		}
		return s.Add(sketch.Int(7), 0.5)
	}
	for _, raw := range [][2]string{{"a.b", "x y"}, {"a_b", "y x"}, {"a-b", "x y x"}, {"second", ""}} {
		if err := add(raw[0], raw[1]); err != nil {
			t.Errorf("%v: %v", raw, err)
		}
	}
	if len(got) != 2 || *got[`a_b{x="1",y="1"}`] != 6 || *got["second"] != 2 {
		t.Errorf("counted %v, want three values of weight 2 in one series and one in another", got)
	}
	if err := add("third", ""); err != ErrTooManySeries {
		t.Errorf("beyond the series limit: %v", err)
	}
	for i := range 100 {
		if err := add("second", strings.Repeat(" ", i)); err != nil {
			t.Fatal(err)
		}
	}
	if len(in.seriesByRawName) > 4*in.maxSeries {
		t.Errorf("%d raw names cached, the bound is %d", len(in.seriesByRawName), 4*in.maxSeries)
	}
}

func TestMetric_RejectsWithAReason(t *testing.T) {
	f := func(name, label string, want error) {
		t.Helper()
		var labels Labels
		labels.Add(label, "v")
		if m, err := Metric(name, labels); err != want {
			t.Errorf("%q with label %q is %s, %v, want %v", name, label, m, err, want)
		}
	}
	f("", "a", ErrName)
	f("a\x1b", "", ErrName)
	f("a", "", ErrTag)
	f("a", "b\xff", ErrTag)
}

func TestMetric_JoinsAndEscapesValues(t *testing.T) {
	f := func(want window.Metric, pairs ...string) {
		t.Helper()
		var labels Labels
		for i := 0; i < len(pairs); i += 2 {
			labels.Add(pairs[i], pairs[i+1])
		}
		if got, err := Metric("m", labels); got != want || (err == nil) != (want != "") {
			t.Errorf("Metric with %q = %s, %v, want %s", pairs, got, err, want)
		}
	}
	f(`m{_1="x",a_b=",1,2"}`, "a.b", "2", "1", "x", "a_b", "1", "a-b", "2", "a_b", "")
	f(`m{a="\"ü\\�"}`, "a", `"ü\�`)
	f("", "a", "\xff")
	f("", "a", "\x7f")
	f("", "a", "\n")
	f("", "a", strings.Repeat("x", 128), "a", strings.Repeat("y", 128))
}

func TestLabels_ExceedCountsNames(t *testing.T) {
	labels := Labels{{Name: "b"}, {Name: "a"}, {Name: "b", Value: "1"}}
	if !labels.Exceed(1) || labels.Exceed(2) {
		t.Errorf("Exceed(1), Exceed(2) = %v, %v, want true, false", labels.Exceed(1), labels.Exceed(2))
	}
}

func TestIntake_RateLimitsRejectionLoggingPerReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		in := New(nil, 10, slog.New(slog.NewTextHandler(&log, nil)))
		logged := func(want int, last ...string) {
			t.Helper()
			lines := strings.Split(strings.TrimSpace(log.String()), "\n")
			if len(lines) != want {
				t.Fatalf("%d lines in the log, want %d:\n%s", len(lines), want, &log)
			}
			for _, part := range last {
				if !strings.Contains(lines[want-1], part) {
					t.Errorf("log line %s, want %s in it", lines[want-1], part)
				}
			}
		}
		value := NewRejection("bad_value", "no number")
		for range 1000 {
			in.Reject("udp", "a\x1b[31m:x|ms", fmt.Errorf("line: %w", value))
		}
		logged(1, "source=udp", "reason=bad_value", `\x1b[31m`, "unnamed_before=0")
		in.Reject("udp", strings.Repeat("é", 100), ErrName)
		logged(2, "reason=bad_name", `...`)
		time.Sleep(rejectionLogInterval)
		in.Reject("udp", "a:y|ms", value)
		logged(3, "reason=bad_value", "a:y|ms", "unnamed_before=999")
		if in.Rejected["bad_value"] != 1001 {
			t.Errorf("%d counted as rejected", in.Rejected["bad_value"])
		}
	})
}

func TestMetric_EscapesNamesThatAreNotASCII(t *testing.T) {
	f := func(name, label string, want window.Metric) {
		t.Helper()
		var labels Labels
		labels.Add(label, "v")
		if got, err := Metric(name, labels); got != want || (err == nil) != (want != "") {
			t.Errorf("Metric(%q) with label %q = %s, %v, want %s", name, label, got, err, want)
		}
	}
	f("1a.b-c:d e", "2k.x:y", `_1a_b_c:d_e{_2k_x_y="v"}`)
	f("shop.支付", "k", `shop__u652f__u4ed8_{k="v"}`)
	f("shop.登录", "k", `shop__u767b__u5f55_{k="v"}`)
	f("1_é:2", "1_é:2", `_1__ue9_:2{_1__ue9__2="v"}`)
	f("é\xff", "k", "")
	f("é\x01", "k", "")
	f("m", "é\xff", "")
	f(strings.Repeat("支", window.MaxMetricBytes/6+1), "k", "")
}

// Two names map to the same metric only through ASCII punctuation, or if one of them literally
// contains _uHEX_. Both cases log a warning.
func TestMetric_NamesThatDifferBeyondASCIINeverMerge(t *testing.T) {
	seen := make(map[window.Metric]string)
	var extend func(name string)
	extend = func(name string) {
		if strings.ContainsAny(name, "éໞ") {
			m, err := Metric(name, nil)
			if other, ok := seen[m]; ok || err != nil {
				t.Fatalf("Metric(%q) = %s, %v, like that of %q", name, m, err, other)
			}
			seen[m] = name
		}
		if len([]rune(name)) < 7 {
			for _, r := range "_e9éໞ" {
				extend(name + string(r))
			}
		}
	}
	extend("m")
}

func TestRepairLabelValue_KeepsValuesApart(t *testing.T) {
	long := strings.Repeat("é", window.MaxLabelValueBytes/2)
	seen := make(map[string]bool)
	for _, value := range []string{long, long + "a", long + "b", "a\x01", "a\x02", "a\xff", "a\xfe", "a\ufffd"} {
		got := RepairLabelValue(value)
		if _, err := Metric("m", Labels{{Name: "k", Value: got}}); err != nil || seen[got] {
			t.Errorf("RepairLabelValue(%q) = %q, %v, want a new valid value", value, got, err)
		}
		seen[got] = true
	}
	if !seen[long] || !seen["a\ufffd"] {
		t.Error("RepairLabelValue changed a valid value")
	}
}

func TestCollisions_BoundsItsMemory(t *testing.T) {
	c := NewCollisions(10, slog.New(slog.DiscardHandler))
	for i := range 100 {
		c.ObserveMetric(fmt.Sprint("m", i), strings.Repeat("x", 10_000))
	}
	for _, first := range c.firstNameByHash {
		if len(c.firstNameByHash) != 10 || len(first.truncatedName) > maxLoggedNameBytes {
			t.Fatalf("%d names, one of %d bytes, want 10 of at most %d", len(c.firstNameByHash), len(first.truncatedName), maxLoggedNameBytes)
		}
	}
}

func TestRepairLabelValue_KeepsItsStoredForms(t *testing.T) {
	for value, want := range map[string]string{
		"GET /cart":              "GET /cart",
		strings.Repeat("x", 256): strings.Repeat("x", 256),
		"a\nb":                   "a\ufffdb~7e18f737311b2dc3",
		"a\U0001fae9":            "a\ufffd~3bfdd7f91754eac2", // an emoji of Unicode 16
		strings.Repeat("x", 257): strings.Repeat("x", 236) + "...~15eb95a462ee20bd",
	} {
		if got := RepairLabelValue(value); got != want {
			t.Errorf("RepairLabelValue(%q) = %q, want %q", value, got, want)
		}
	}
}
