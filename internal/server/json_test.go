package server_test

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

// appliedIndex matches the only part of a response that depends on the log position.
var appliedIndex = regexp.MustCompile(`"applied_index":"[0-9]+"`)

func TestJSON_AddValuesThenQuery(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		f := func(method, body, want string) {
			t.Helper()
			status, response := c.post(method, body)
			if response = appliedIndex.ReplaceAllString(response, `"applied_index":"N"`); status != 200 || response != want {
				t.Errorf("POST %s %s\n got %d %s\nwant 200 %s", method, body, status, response, want)
			}
		}
		f("AddValues", `{"metric":"latency_us","node":"web-1","values":[12,15,900],"at":"2020-01-02T03:04:05Z"}`, `{"count":"3","duplicate":false}`)
		f("AddValues", `{"metric":"latency_us","node":"web-2","values":["9223372036854775807",16],"at":"2020-01-02T03:05Z","request_id":"r1"}`, `{"count":"2","duplicate":false}`)
		f("AddValues", `{"metric":"latency_us","node":"web-2","values":[9223372036854775807,16],"at":"2020-01-02T03:05Z","request_id":"r1"}`, `{"count":"2","duplicate":true}`)
		f("AddValues", `{"metric":"ratio","node":"web-1","values":[-1],"floats":[0.25,-0.0],"at":"1577934245"}`, `{"count":"3","duplicate":false}`)
		f("Query", `{"metric":"latency_us","from":"2020-01-02T03:00:00Z","to":"2020-01-02T04:00:00Z"}`,
			`{"metric":"latency_us","from":"2020-01-02T03:00:00Z","to":"2020-01-02T04:00:00Z","asked_from":"2020-01-02T03:00:00Z","asked_to":"2020-01-02T04:00:00Z",`+
				`"read":"linearizable","applied_index":"N","buckets_merged":2,"results":[{"node":"*","from":"2020-01-02T03:00:00Z","to":"2020-01-02T04:00:00Z",`+
				`"count":"5","min":12,"max":"9223372036854775807","nodes":2,"estimates":[{"q":0.5,"value":16,"lower":16,"upper":16,"max_relative_error":0,"exact":true}],"units":[""]}],`+
				`"completeness":{"expected_from":"2020-01-02T02:00:00Z","expected_to":"2020-01-02T03:00:00Z","reported":2,"expected":0,"missing":0,"missing_nodes":[],`+
				`"missing_values_estimated":"0","median_lower":16,"median_upper":16}}`)
		f("Query", `{"metric":"latency_us","from":"2020-01-02T03:00Z","to":"2020-01-02T04:00Z","by":"node","nodes":["web-1"],"quantiles":[0,1],"step":"1h","read":"leader"}`,
			`{"metric":"latency_us","from":"2020-01-02T03:00:00Z","to":"2020-01-02T04:00:00Z","asked_from":"2020-01-02T03:00:00Z","asked_to":"2020-01-02T04:00:00Z",`+
				`"read":"leader","applied_index":"N","buckets_merged":1,"results":[{"node":"web-1","from":"2020-01-02T03:00:00Z","to":"2020-01-02T04:00:00Z",`+
				`"count":"3","min":12,"max":900,"nodes":1,"estimates":[{"q":0,"value":12,"lower":12,"upper":12,"max_relative_error":0,"exact":true},`+
				`{"q":1,"value":900,"lower":900,"upper":900,"max_relative_error":0,"exact":true}],"units":[""]}]}`)
		f("Query", `{"metric":"ratio","from":"2020-01-02T03:04Z","to":"2020-01-02T03:05Z","quantiles":[0.5]}`,
			`{"metric":"ratio","from":"2020-01-02T03:04:00Z","to":"2020-01-02T03:05:00Z","asked_from":"2020-01-02T03:04:00Z","asked_to":"2020-01-02T03:05:00Z",`+
				`"read":"linearizable","applied_index":"N","buckets_merged":1,"results":[{"node":"*","from":"2020-01-02T03:04:00Z","to":"2020-01-02T03:05:00Z",`+
				`"count":"3","min":-1,"max":0.25,"nodes":1,"estimates":[{"q":0.5,"value":0,"lower":0,"upper":0,"max_relative_error":0,"exact":true}],"units":[""]}],`+
				`"completeness":{"expected_from":"2020-01-02T03:03:00Z","expected_to":"2020-01-02T03:04:00Z","reported":1,"expected":0,"missing":0,"missing_nodes":[],`+
				`"missing_values_estimated":"0","median_lower":0,"median_upper":0}}`)
		f("Metrics", `{}`, `{"metrics":[{"metric":"latency_us","count":"5","nodes":2,"first":"2020-01-02T03:04:00Z","last":"2020-01-02T03:05:10Z","buckets":"2"},`+
			`{"metric":"ratio","count":"3","nodes":1,"first":"2020-01-02T03:04:00Z","last":"2020-01-02T03:04:10Z","buckets":"1"}],"applied_index":"N"}`)
		f("Nodes", `{"metric":"latency_us"}`, `{"nodes":[{"node":"web-1","count":"3","first":"2020-01-02T03:04:00Z","last":"2020-01-02T03:04:10Z","buckets":"1"},`+
			`{"node":"web-2","count":"2","first":"2020-01-02T03:05:00Z","last":"2020-01-02T03:05:10Z","buckets":"1"}],"applied_index":"N"}`)
	})
}

func TestJSON_LastHour(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		if status, response := c.post("AddValues", `{"metric":"latency_us","node":"web-1","values":[12,15,900]}`); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		status, response := c.post("Query", `{"metric":"latency_us","last":"1h"}`)
		if status != 200 || !strings.Contains(response, `"count":"3","min":12,"max":900,"nodes":1,"estimates":[{"q":0.5,"value":15,`) {
			t.Errorf("Query last 1h: %d %s", status, response)
		}
		status, response = c.post("Query", `{"metric":"latency_us","from":"2d","to":"1d"}`)
		if status != 200 || !strings.Contains(response, `"results":[],"completeness":{`) {
			t.Errorf("Query of a day without values: %d %s, want no results", status, response)
		}
	})
}

// A query has no side effects, so it may be sent as a GET, which caches and browsers understand.
func TestJSON_QueryByGet(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startCluster(t, 1).Addr(0))
		if status, response := c.post("AddValues", `{"metric":"m","node":"a","values":[1]}`); status != 200 {
			t.Fatalf("AddValues: %d %s", status, response)
		}
		status, response := c.get("/dmt.v1.Tracker/Query?connect=v1&encoding=json&message=%7B%22metric%22%3A%22m%22%7D")
		if status != 200 || !strings.Contains(response, `"count":"1"`) {
			t.Errorf("GET Query: %d %s", status, response)
		}
	})
}

// A request ID identifies the same request on any member and at any later time. Different content
// under that ID is rejected.
func TestAddValues_RequestIDCountsOnceAtAnyMemberAndTime(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		clock := newAdjustableClock()
		cluster := startCluster(t, 3, clock.clusterOptions())
		f := func(member int, body, want string) {
			t.Helper()
			status, response := dial(t, cluster.Addr(member)).post("AddValues", body)
			if status == 200 {
				if !strings.HasPrefix(response, want) {
					t.Errorf("AddValues %s at %d = %s, want %s", body, member, response, want)
				}
			} else if got := parseRejection(t, status, response).String(); got != want {
				t.Errorf("AddValues %s at %d = %s, want %s", body, member, got, want)
			}
		}
		// duplicate is true if an election made a member retry the request
		const first = `{"count":"2","duplicate":`
		f(0, `{"metric":"m","node":"a","values":[1,2],"request_id":"r"}`, first)
		clock.advance(45 * time.Second) // the retries now fall into a later bucket
		for i := range cluster.Len() {
			f(i, `{"metric":"m","node":"a","values":[1,2],"request_id":"r"}`, `{"count":"2","duplicate":true}`)
			f(i, `{"metric":"m","node":"a","values":[1,3],"request_id":"r"}`, "already_exists conflict request_id")
		}
		f(1, `{"metric":"m","node":"b","values":[1,3],"request_id":"r"}`, first)
		cluster.WaitEqual()
		if got := storedValueCount(t, cluster.Server(2)); got != 4 {
			t.Errorf("%d values ingested, want 4", got)
		}
	})
}
