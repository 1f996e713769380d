package server_test

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server"
)

func TestQueryMemory_EveryReadRouteWaitsAndWritesDoNot(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		srv := startReady(t, server.Options{QueryMemoryBytes: 1})
		c, budget := dial(t, srv.Addr()), server.QueryMemory(srv)
		write := func(metric string) {
			if status, text := c.post("AddValues", `{"metric":"`+metric+`","node":"web-7","values":[1]}`); status != http.StatusOK {
				t.Fatalf("AddValues = %d %s, want success", status, text)
			}
		}
		write("m")
		time.Sleep(time.Minute)
		const rpc, metric = "/dmt.v1.Tracker/", `{"metric":"m{*}"}`
		for _, r := range []struct{ path, body, want string }{
			{rpc + "Query", metric, `"count":"1"`},
			{rpc + "QueryStream", `{"metric":"m","by":"node"}`, "web-7"},
			{rpc + "Watch", `{"query":` + metric + `}`, `"count":"1"`},
			{rpc + "Sketches", metric, "web-7"},
			{rpc + "Outliers", metric, `"nodes":1`},
			{rpc + "Explain", `{"metric":"m{*}","last":"1h"}`, `"series":1`},
			{rpc + "Changes", `{"names":["m"]}`, `"names":1`},
			{rpc + "Nodes", metric, "web-7"},
			{rpc + "NodesStream", metric, "web-7"},
			{rpc + "Metrics", "{}", `"m"`},
			{"/api/v1/query?query=rate(m_count[1h])", "", "web-7"},
			{"/api/v1/query_range?query=vector(7)&start=0&end=9&step=1", "", `"7"`},
			{"/api/v1/series?match[]=m_count", "", "web-7"},
			{"/api/v1/labels", "", "instance"},
			{"/api/v1/label/instance/values", "", "web-7"},
			{"/probe?record=n=rate(m_count[1h])", "", "web-7"},
			{"/probe?record=n=1", "", "n 1"},
			{"/", "", "metric=m"},
			{"/changes", "", "in enough steps"},
			{"/metric?metric=m", "", "web-7"},
			{"/plot.svg?metric=m", "", "<svg"},
			{"/explain?metric=m", "", `id="verdict"`},
		} {
			_, other := budget.Open(t.Context())
			if err := other.Need(querymem.Results, 1, 100); err != nil {
				t.Fatal(err)
			}
			found := make(chan bool)
			go func() { found <- respondsWith(t, srv.Addr(), r.path, r.body, r.want) }()
			time.Sleep(6 * time.Second) // long enough for a keep-alive
			write("other")
			if _, text := c.get("/metrics"); !strings.Contains(text, `dmt_query_queue_length{class="small"} 1`) {
				t.Errorf("%s does not wait for memory: %+v", r.path, budget.Stats())
			}
			other.Shrink(0)
			if !<-found {
				t.Errorf("the response of %s lacks %s", r.path, r.want)
			}
			time.Sleep(time.Second)
			for _, s := range budget.Stats() {
				if s.UsedBytes != 0 {
					t.Errorf("after %s: %+v, want no memory in use", r.path, s)
				}
			}
		}
	})
}

// respondsWith reads a response until a line contains want. It uses GET if body is empty.
func respondsWith(t *testing.T, address, path, body, want string) bool {
	send := dial(t, address).httpClient.Post
	if body == "" {
		send = func(url, _ string, _ io.Reader) (*http.Response, error) { return dial(t, address).httpClient.Get(url) }
	}
	res, err := send("http://"+address+path, "application/json", strings.NewReader(body))
	if err != nil {
		t.Errorf("%s: %v", path, err)
		return false
	}
	defer res.Body.Close()
	for lines := bufio.NewScanner(res.Body); lines.Scan(); {
		if strings.Contains(lines.Text(), want) {
			return res.StatusCode == http.StatusOK
		}
	}
	return false
}
