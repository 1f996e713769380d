package server_test

import (
	"strings"
	"testing"
)

// The test covers JSON queries for counts, statistics and histograms, and the errors for invalid
// ones.
func TestJSON_DistributionQueries(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		if status, response := c.post("AddValues", `{"metric":"m","node":"n","values":[1,2,3,4,"9223372036854775807"]}`); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		query := func(fields string) (int, string) { return c.post("Query", `{"metric":"m",`+fields+`}`) }
		f := func(fields, want string) {
			t.Helper()
			if status, response := query(fields); status != 200 || !strings.Contains(response, want) {
				t.Errorf("%s: %d %s\nwant %s", fields, status, response, want)
			}
		}
		f(`"at_most":["3"],"below":["3"],"between":["[2,4]"]`, `"counts":[{"range":"(-inf,3]","count":"3","lower":"3","upper":"3","fraction":0.6,"fraction_lower":0.6,"fraction_upper":0.6000000000000001,"exact":true},`+
			`{"range":"(-inf,3)","count":"2",`)
		f(`"stats":["sum","trimmed:0:0.8"]`, `"stats":[{"stat":"sum","value":"9223372036854775817","lower":"9223372036854775817","upper":"9223372036854775817","max_relative_error":0,"exact":true},`+
			`{"stat":"trimmed:0:0.8","value":2.5,"lower":2.5,"upper":2.5,"max_relative_error":0,"exact":true}]`)
		f(`"edges":["2","5"]`, `"histogram":{"edges":[2,5],"counts":[{"count":"1","lower":"1","upper":"1"},{"count":"3","lower":"3","upper":"3"},{"count":"1","lower":"1","upper":"1"}],`)
		f(`"quantiles":[0.3],"method":"nearest-rank"`, `{"q":0.3,"value":2,"lower":2,"upper":2,"max_relative_error":0,"exact":true}`)
		wantRejected := func(fields, field string) {
			t.Helper()
			if status, response := query(fields); status != 400 || !strings.Contains(response, `"invalid_argument"`) || !strings.Contains(response, field) {
				t.Errorf("%s: %d %s\nwant a rejection of %s", fields, status, response, field)
			}
		}
		wantRejected(`"at_most":[true]`, "at_most[0]: got true or false, expected a string")
		wantRejected(`"at_most":["nan"]`, `at_most[0]: \"nan\"`)
		wantRejected(`"edges":["5","2"]`, "edges[1]: 2 is not above the previous edge 5")
		wantRejected(`"stats":["mode"]`, "stats[0]: ")
		wantRejected(`"bins":1`, "bins: 1 is not in 2..1000")
		wantRejected(`"bins":10,"edges":["1"]`, "bins: cannot be combined with edges")
		wantRejected(`"method":"exclusive"`, "method: ")
		wantRejected(`"stats":["mean"`+strings.Repeat(`,"mean"`, 32)+`]`, "stats: 33 statistics, at most 32 are allowed")
	})
}
