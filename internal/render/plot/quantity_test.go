package plot

import "testing"

func TestUnit_ConvertIsExact(t *testing.T) {
	f := func(unit, quantity, want string) {
		t.Helper()
		if got, ok := UnitOf("x", unit).Convert(quantity); ok != (want != "") || ok && got != want {
			t.Errorf("Convert(%q) to %q = %q, %t, want %q", quantity, unit, got, ok, want)
		}
	}

	f("s", "300ms", "0.3")
	f("s", "0.07ms", "0.00007")
	f("s", "-2.5e2 µs", "-0.00025")
	f("ms", "1.005s", "1005")
	f("ms", "010s", "10000")
	f("ns", "9007199.254740993s", "9007199254740993")
	f("us", "2m", "120000000")
	f("By", "10kB", "10000")
	f("KiBy", "1.5MiB", "1536")
	f("percent", "5%", "5")
	f("V", "3V", "3")
	f("s", "1m30s", "90")
	f("ms", "-1h0.5s1us", "-3600500.001")
	f("min", "1m30s", "1.5")
	f("millis", "2sec", "2000")
	f("minutes", "1hr30mins", "90")
	f("s", "1e3ms", "1")
	f("m", "2m", "2")

	f("min", "1s", "")
	f("m", "1h", "")
	f("s", "1kB", "")
	f("", "1s", "")
	f("s", "1m30", "")
	f("s", "1m3kB", "")
	f("By", "1m30s", "")
	f("m", "1m30s", "")
	f("s", "300", "")
	f("s", "1e9999ms", "")
}
