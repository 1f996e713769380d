package units

import (
	"testing"
	"time"
)

func TestOf(t *testing.T) {
	f := func(name, stated, want string, wantDuration time.Duration) {
		t.Helper()
		if got := Of(name, stated); got != want || Duration(got) != wantDuration {
			t.Errorf("Of(%q, %q) = %q of %v, want %q of %v", name, stated, got, Duration(got), want, wantDuration)
		}
	}
	f("wait_ms", "", "ms", time.Millisecond)
	f("cpu_seconds_total", "", "s", time.Second)
	f("size_bytes", "", "By", 0)
	f("ms", "", "", 0)
	f("items", "", "", 0)
	f("wait_min", "", "", 0)

	f("wait_ms", "seconds", "s", time.Second)
	f("wait", "min", "min", time.Minute)
	f("depth", "m", "m", 0)
	f("wait_ms", "1", "", 0)
	f("wait_ms", "{request}", "", 0)
}
