package retention

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

const day = int64(window.Day)

type failer interface {
	Helper()
	Fatalf(string, ...any)
}

func mustSet(t failer, r Rules, pattern string, days, clock int64) Rules {
	t.Helper()
	next, err := r.With(Rule{pattern, days * day}, clock, window.Day)
	if err != nil {
		t.Fatalf("With(%s, %d days): %v", pattern, days, err)
	}
	return next
}

func TestRules_LongestAgeWins(t *testing.T) {
	now := 1000*day + 5
	r := mustSet(t, Rules{}, "debug_kept", 30, now)
	r = mustSet(t, r, "*_slo", Forever/day, now)
	r = mustSet(t, r, "debug_*", 7, now)

	cutoffs := map[string]int64{"debug_kept": 970 * day, "debug_ms": 993 * day, "debug_slo": window.MinTime, "orders": window.MinTime}
	for name, want := range cutoffs {
		if got := r.Cutoff(name); got != want {
			t.Errorf("Cutoff(%s) = %d, want %d", name, got, want)
		}
	}
	if got := r.MaxAgeSeconds("debug_kept"); got != 30*day {
		t.Errorf("MaxAgeSeconds = %d, want 30 days", got)
	}
}

// The cutoff must equal the highest one that the rules in force ever gave.
func TestRules_CutoffNeverMovesBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var r Rules
		clock := 1000 * day
		want := map[string]int64{"aa": window.MinTime, "ab": window.MinTime, "b": window.MinTime}

		for range 30 {
			before := r
			if rapid.Bool().Draw(t, "changes a rule") {
				pattern := rapid.SampledFrom([]string{"*", "a*", "*b", "aa"}).Draw(t, "pattern")
				r = mustSet(t, r, pattern, rapid.Int64Range(0, 5).Draw(t, "days"), clock)
			} else {
				clock += rapid.Int64Range(-day, 2*day).Draw(t, "step")
				r = r.At(clock)
			}
			decoded := ReadRules(&binread.Reader{Rest: r.Append(nil)})

			for name, old := range want {
				age := int64(0)
				for _, rule := range r.Active() {
					if rule.Matches(name) {
						age = max(age, rule.MaxAgeSeconds)
					}
				}
				if age > 0 {
					want[name] = max(old, window.Day.Floor(clock-age))
				}

				got := []int64{r.Cutoff(name), decoded.Cutoff(name), r.AsOf(before.Version()).Cutoff(name)}
				if !slices.Equal(got, []int64{want[name], want[name], old}) {
					t.Fatalf("%s: cutoff, decoded and previous one are %v, want %d and before %d", name, got, want[name], old)
				}
				if want[name] > min(r.LatestCutoff(), decoded.LatestCutoff()) || want[name] != old && !r.MayHaveAdvancedSince(before.Version()) {
					t.Fatalf("%s: LatestCutoff or MayHaveAdvancedSince misses the cutoff %d", name, want[name])
				}
			}
		}
	})
}

func TestRules_RepeatedCommandChangesNothing(t *testing.T) {
	r := mustSet(t, Rules{}, "a", 2, day)
	again := mustSet(t, mustSet(t, r, "a", 2, day), "unknown", 0, day)
	if again.MayHaveAdvancedSince(r.Version()) {
		t.Errorf("the version is %v, want %v", again.Version(), r.Version())
	}
}

func TestRules_MayShorten(t *testing.T) {
	r := mustSet(t, mustSet(t, Rules{}, "*", 7, day), "slo", 30, day)
	for rule, want := range map[Rule]bool{
		{"new", 90 * day}: true, {"new", Forever}: false, {"new", 0}: false,
		{"slo", 29 * day}: true, {"slo", 30 * day}: false, {"slo", 31 * day}: false,
		{"slo", 0}: true, {"*", 0}: false,
	} {
		if got := r.MayShorten(rule); got != want {
			t.Errorf("MayShorten(%v) = %v, want %v", rule, got, want)
		}
	}
}

func TestRules_RejectsBadRules(t *testing.T) {
	var full, worn Rules
	for i := range MaxRules {
		full = mustSet(t, full, fmt.Sprint("name", i), 1, day)
	}
	for i := range int64(MaxChanges) {
		worn.changes = append(worn.changes, change{Rule: Rule{"a", (1 + i) * day}})
	}
	worn.width = window.Day

	tests := []struct {
		rules      Rules
		rule       Rule
		wantReason string
	}{
		{Rules{}, Rule{"", day}, window.ReasonEmpty},
		{Rules{}, Rule{"a[", day}, window.ReasonBadGlob},
		{Rules{}, Rule{"a{*}", day}, window.ReasonBadMetric},
		{Rules{}, Rule{"a", day - 1}, window.ReasonRange},
		{Rules{}, Rule{"a", -day}, window.ReasonRange},
		{Rules{}, Rule{"a", Forever + 1}, window.ReasonRange},
		{full, Rule{"a", day}, window.ReasonTooMany},
		{worn, Rule{"a", day}, window.ReasonTooMany},
	}
	for _, test := range tests {
		_, err := test.rules.With(test.rule, day, window.Day)
		if input, ok := errors.AsType[*window.InputError](err); !ok || input.Reason != test.wantReason {
			t.Errorf("With(%v) = %v, want the reason %s", test.rule, err, test.wantReason)
		}
	}

	mustSet(t, full, "name0", 2, day)
	mustSet(t, worn, "a", 0, day)
}

const pinnedRules = "02" + "02612a" + "80a305" + "14" + "00" + "00" + "28" + "80a305" + "1e"

func TestRules_BytesArePinned(t *testing.T) {
	r := mustSet(t, Rules{}, "a*", 1, 10).At(20).At(15)
	if got := hex.EncodeToString(r.Version().Append(r.Append(nil))); got != pinnedRules+"021e" {
		t.Errorf("the rules and their version are %s, want %s021e", got, pinnedRules)
	}
}

func FuzzReadRules(f *testing.F) {
	seed, _ := hex.DecodeString(pinnedRules) // the constant is valid
	f.Add(seed)

	f.Fuzz(func(t *testing.T, data []byte) {
		in := binread.Reader{Rest: data}
		r := ReadRules(&in)
		if in.Done() != nil {
			return
		}

		r.Cutoff("name")
		if got := r.Append(nil); !bytes.Equal(got, data) {
			t.Errorf("%x is encoded again as %x", data, got)
		}
	})
}

func TestRules_CutoffsAfterOutlastRewindAndRemoval(t *testing.T) {
	now := 1000*day + 5
	r := mustSet(t, Rules{}, "short", 1, now)
	r = mustSet(t, r, "long", 7, now)
	r = mustSet(t, r, "removed_before", 1, now)
	r = mustSet(t, r, "removed_before", 0, now)
	f := func(r Rules, at int64, want map[string]int64) {
		t.Helper()
		if got := r.CutoffsAfter(at); !maps.Equal(got, want) {
			t.Errorf("CutoffsAfter(%d) = %v, want %v", at, got, want)
		}
	}
	f(r, now, nil)

	r = r.At(now + 3*day)
	f(r, now, map[string]int64{"short": 1002 * day})

	r = mustSet(t, r.At(now), "short", 0, now)
	r = mustSet(t, r, "added_after", 1, now)
	f(r, 1002*day-1, map[string]int64{"short": 1002 * day})
	f(r, 1002*day, nil)
}

func TestRules_CutoffsAfterOmitsRulesThatExpireNoName(t *testing.T) {
	const now = 1000*day + 5
	f := func(short, long string, want bool) {
		t.Helper()
		r := mustSet(t, mustSet(t, Rules{}, long, 7, now), short, 1, now).At(now + 3*day)
		if _, got := r.CutoffsAfter(now)[short]; got != want {
			t.Errorf("beside the longer rule %q, CutoffsAfter lists %q: %v, want %v", long, short, got, want)
		}
	}

	f("debug_*", "*", false)
	f("debug_?_ms", "*_ms", false)
	f("debug_ms", "debug_*", false)
	f("debug_*", "*_ms", true)
	f("debug_*", "debug_?", true)
	f("debug_*", "debug_[!a]", true)
	f("debug_[xy]", "*x*", true)
	f("debug_*", `debug_\*`, true)
}
