package plot

import (
	"slices"
	"testing"
)

func TestUnit_Format(t *testing.T) {
	f := func(name, stated, text, want string) {
		t.Helper()
		if got := UnitOf(name, stated).Format(text); got != want {
			t.Errorf("UnitOf(%q, %q).Format(%q) = %q, want %q", name, stated, text, got, want)
		}
	}
	f("http_seconds", "", "0.02 to 1.5", "20 ms to 1.5 s")
	f("http_seconds", "", "0.07974636", "79.74636 ms")
	f("http_seconds", "", "-2.5e-07", "-250 ns")
	f("http_seconds", "", "above 7200", "above 7,200 s")
	f("http_seconds", "", "0", "0 s")
	f("http_seconds", "", "1e+300", "1e+300 s")
	f("http_seconds", "", "-inf", "-inf")
	f("page_us", "", "1,500,000", "1.5 s")
	f("page_ns", "", "9007199254740993", "9007199254740993 ns")
	f("pauses_seconds_total", "", "0.00007", "70 µs")
	f("requests_total", "", "70", "70")
	f("body_bytes", "", "2000", "2 kB")
	f("lat_seconds", "ms", "20", "20 ms")
	f("body", "By", "999", "999 B")
	f("speed", "m/s", "3", "3 m/s")
	f("speed", "furlongs per fortnight", "3", "3 furlong…")
	f("queue", "{request}", "3", "3")
	f("ratio", "1", "0.5", "0.5")
	f("seconds", "", "0.5", "0.5")
	f("status", "", "200", "200")
}

func TestMixedUnits_NamesOnlyUnitsThatDiffer(t *testing.T) {
	f := func(stated []string, want ...string) {
		t.Helper()
		if got := MixedUnits("lat_seconds", stated); !slices.Equal(got, want) {
			t.Errorf("MixedUnits(lat_seconds, %q) = %q, want %q", stated, got, want)
		}
	}
	f(nil)
	f([]string{""})
	f([]string{"ms"})
	f([]string{"", "s"})
	f([]string{"", "ms"}, "ms", "none")
	f([]string{"", "s", "seconds"})
	f([]string{"{byte}", "{request}"}, "{byte}", "{request}")
}

func TestCheckUnits_RejectsOnlyUnitsThatAreKnownToDiffer(t *testing.T) {
	f := func(name string, isRejected bool, stated ...string) {
		t.Helper()
		if err := CheckUnits(name, stated); (err != nil) != isRejected {
			t.Errorf("CheckUnits(%s, %q) = %v, want an error: %t", name, stated, err, isRejected)
		}
	}
	f("lat", false, "s", "seconds")
	f("lat", true, "ms", "s")
	f("lat", false, "", "ms")
	f("lat", true, "", "ms", "s")
	f("lat_seconds", true, "", "ms")
	f("lat_sec", true, "", "ms")
	f("lat", false, "us", "µs")
	f("lat", false, "token", "{token}")
}

func TestCheckComparable_WarnsUnlessUnitsAreKnown(t *testing.T) {
	f := func(name string, stated []string, baseName, baseStated string, wantWarnings int, isRejected bool) {
		t.Helper()
		warnings, err := CheckComparable(name, stated, baseName, []string{baseStated})
		if len(warnings) != wantWarnings || (err != nil) != isRejected {
			t.Errorf("%s %q with %s %q: %q, %v, want %d warnings and an error: %t",
				name, stated, baseName, baseStated, warnings, err, wantWarnings, isRejected)
		}
	}
	f("a_millis", []string{""}, "a_ms", "", 0, false)
	f("a", []string{""}, "b", "", 0, false)
	f("a_sec", []string{""}, "a_ms", "", 0, true)
	f("a", []string{"", "ms"}, "a", "s", 0, true)
	f("a", []string{"token"}, "a", "word", 1, false)
	f("a", []string{""}, "a_ms", "", 1, false)
}
