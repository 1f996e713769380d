package statsd

import (
	"errors"
	"math"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/intake"
	"github.com/distributed-median-tracker/dmt/window"
)

// FuzzParse checks that any line is either parsed or rejected with a reason. A parsed line must
// have finite values, a valid rate and a valid metric.
func FuzzParse(f *testing.F) {
	for _, line := range []string{
		"", "a:1|ms", "a.b:1:2:3|d|@0.1|#x:y,z|c:id", "_e{1,1}:a|b", "_sc|a|0", "a:1|c|T1",
		"a:1e308|h|@0.000001|#a:\"\\,b", "ü:-0|ms|#ü:ü", "::|ms", "a:1|ms|#a:1,a:1", "a:9223372036854775808|d",
		"a,b=c:1|ms:2|c|@0.5:3|ms|#b:c,b:d,dd.internal.x:1", "a[b=c]d;e=f:1|ms",
	} {
		f.Add(line)
	}
	f.Fuzz(func(t *testing.T, line string) {
		var l Line
		err := l.Parse(line)
		if err != nil {
			requireReason(t, err)
			return
		}
		if len(l.Values) == 0 {
			t.Fatalf("%q: no values", line)
		}
		for _, v := range l.Values {
			if x := v.Number.Float64(); v.Kind.HasQuantiles() && (l.Name == "" || v.Rate < minSampleRate || v.Rate > 1 || math.IsNaN(x) || math.IsInf(x, 0)) {
				t.Fatalf("%q: %+v", line, l)
			}
		}
		if !l.Values[0].Kind.HasQuantiles() {
			return
		}
		m, err := l.Metric()
		if err != nil {
			requireReason(t, err)
			return
		}
		if again, err := window.ParseMetric(string(m)); err != nil || again != m {
			t.Fatalf("%q: metric %q is not canonical: %q, %v", line, m, again, err)
		}
	})
}

func requireReason(t *testing.T, err error) {
	t.Helper()
	if bad := (*intake.Rejection)(nil); !errors.As(err, &bad) || bad.Reason == "" || bad.Message == "" {
		t.Fatalf("rejected without a reason: %v", err)
	}
}
