package server_test

import (
	"strings"
	"testing"
)

// The test covers JSON queries that weight each node equally, and the errors for invalid ones.
func TestJSON_Votes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		for _, add := range []string{`"node":"busy","values":[9,9,9,9,9,9]`, `"node":"a","values":[1]`} {
			if status, response := c.post("AddValues", `{"metric":"m",`+add+`}`); status != 200 {
				t.Fatalf("AddValues: %d %s", status, response)
			}
		}
		f := func(fields string, status int, want string) {
			t.Helper()
			if got, response := c.post("Query", `{"metric":"m",`+fields+`}`); got != status || !strings.Contains(response, want) {
				t.Errorf("%s: %d %s\nwant %d with %s", fields, got, response, status, want)
			}
		}
		f(`"vote":"value"`, 200, `"estimates":[{"q":0.5,"value":9,`)
		f(`"vote":"node"`, 200, `"estimates":[{"q":0.5,"value":5,"lower":5,"upper":5,"max_relative_error":0,"exact":true}],"votes":{"node":"busy",`)
		f(`"max_share":"50%"`, 200, `"vote_share":0.5,"capped":1,"pooled":[{"q":0.5,"value":9,`)
		f(`"vote":"node"`, 200, `"vote":"node"}`)
		f(`"max_share":true`, 400, "max_share: got true or false, expected a string")
		f(`"max_share":"0.5","by":"node"`, 400, "max_share: cannot be combined with results by node")
		f(`"vote":"node","bins":10`, 400, "vote: applies only to quantiles")
	})
}
