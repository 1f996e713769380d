package display

import (
	"testing"
)

func TestParseQuantile(t *testing.T) {
	f := func(s string, want float64, ok bool) {
		t.Helper()
		if got, err := ParseQuantile(s); got != want || (err == nil) != ok {
			t.Errorf("parseQuantile(%q) = %v, %v, want %v", s, got, err, want)
		}
	}
	f("0.99", 0.99, true)
	f("1.5", 1.5, true)
	f("99%", 0.99, true)
	f("99.9 %", 0.999, true)
	f("p99.9", 0.999, true)
	f("P50", 0.5, true)
	f("p100", 1, true)
	f("p999", 0, false)
	f("p", 0, false)
	f("%", 0, false)
	f("p1e3", 0, false)
	f("", 0, false)
	f("median", 0, false)
}
