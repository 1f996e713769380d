package fleet

import (
	"net/url"
	"strings"
	"testing"
)

func TestQueries_HaveTheStepsAndWindowsOfGrafana(t *testing.T) {
	f := func(stepSeconds int64, wantStart, wantEnd, wantWindow, wantPod string) {
		t.Helper()
		for _, classic := range []bool{false, true} {
			c := testConfig()
			c.Classic = classic

			for _, q := range c.Queries(c.Begin+100, stepSeconds) {
				u, err := url.Parse(q.Path)
				if err != nil {
					t.Fatal(err)
				}
				form := u.Query()
				if !form.Has("step") {
					continue
				}

				expr := form.Get("query")
				if form.Get("start") != wantStart || form.Get("end") != wantEnd || !strings.Contains(expr, wantWindow) {
					t.Errorf("%s is %v, want %s from %s to %s", q.Name, form, wantWindow, wantStart, wantEnd)
				}
				if q.Name == "one_pod" && !strings.Contains(expr, wantPod) {
					t.Errorf("one_pod is %v, want the pod %s", form, wantPod)
				}
			}
		}
	}
	f(15, "999996510", "1000000095", "[60s]", "svc-001-g0-0")
	f(10800, "997412400", "999993600", "[10815s]", "svc-001-d1-0")
}
