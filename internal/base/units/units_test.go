package units

import (
	"strings"
	"testing"
	"time"
)

func TestOf(t *testing.T) {
	f := func(name, stated, want string, wantDuration time.Duration) {
		t.Helper()
		if got := Of(name, stated); got.Code != want || got.Duration() != wantDuration {
			t.Errorf("Of(%q, %q) = %q of %v, want %q of %v", name, stated, got.Code, got.Duration(), want, wantDuration)
		}
	}
	f("wait_ms", "", "ms", time.Millisecond)
	f("cpu_seconds_total", "", "s", time.Second)
	f("db_millis", "", "ms", time.Millisecond)
	f("job_duration_sec", "", "s", time.Second)
	f("job_minutes", "", "min", time.Minute)
	f("durationMs", "", "ms", time.Millisecond)
	f("wait_us_p99", "", "us", time.Microsecond)
	f("size_bytes", "", "By", 0)
	f("size_kb", "", "kBy", 0)

	f("wait_ms", "seconds", "s", time.Second)
	f("wait", "min", "min", time.Minute)
	f("depth", "m", "m", 0)
	f("wait_ms", "1", "1", 0)
	f("wait_ms", "{request}", "1", 0)
	f("wait_ms", "token", "token", 0)
}

func TestOf_IgnoresAmbiguousSuffixes(t *testing.T) {
	for name := range strings.FieldsSeq(`ms items wait_min wait_m wait_h wait_d plan_B wait_count wait_seconds_count
		rows_per_s rows_per_sec rows_per_minute errors_last_hour errors_5_minutes load_5s cpus hit_ratio _`) {
		if got := Of(name, ""); got != (Unit{}) {
			t.Errorf("Of(%q) = %q, want no unit", name, got.Code)
		}
	}
}

func TestDiffer_OnlyUnitsOfTheTable(t *testing.T) {
	f := func(wantAgree, wantDiffer bool, sets ...string) {
		t.Helper()
		for _, set := range sets {
			var list []Unit
			for stated := range strings.SplitSeq(set, ",") {
				list = append(list, Of("x", stated))
			}
			if Agree(list...) != wantAgree || Differ(list...) != wantDiffer {
				t.Errorf("%s: Agree = %t, Differ = %t, want %t and %t", set, Agree(list...), Differ(list...), wantAgree, wantDiffer)
			}
		}
	}
	f(true, false, "us,µs,μs,microseconds", "s,sec,second,s{cpu}", "ms,Milliseconds", "By,byte,B,{bytes}", "Cel,celsius",
		"%,percent", "1,{request},{requests},ratio,", "KiBy,kibibytes,KiB", "token,token", "{cycle},{cycles}", "{bit},{bits}", "{packet}/s,{packets}/s")
	f(false, false, ",ms", "token,{token}", "token,word", "ms,token,millis", "Mb,MB", ",1,token", "By/s,By", "cycles,{cycle}", "bit,{bits}")
	f(false, true, "ms,s", "ms,token,s", "1,ms", "1,%", "m,min", "kBy,KiBy", "By,bit", "{ms},{s}", ",By,s")
}
