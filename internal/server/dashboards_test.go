package server_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// dashboard holds the parts of a Grafana dashboard that the tests check.
type dashboard struct {
	Panels []struct {
		Title   string
		Targets []struct {
			Expr    string
			Instant bool
		}
	}
	Templating struct {
		List []struct{ Name, Definition string }
	}
}

func readDashboard(t *testing.T, name string) dashboard {
	t.Helper()
	text, err := os.ReadFile("../../docs/grafana/" + name)
	if err != nil {
		t.Fatal(err)
	}
	var b dashboard
	if err := json.Unmarshal(text, &b); err != nil || len(b.Panels) == 0 {
		t.Fatalf("%s: %v, %d panels", name, err, len(b.Panels))
	}
	return b
}

// Every expression of the fleet dashboard returns data when it is sent as Grafana sends it.
func TestDashboards_Fleet(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		now := time.Now().Unix() / 10 * 10
		for i := range int64(12) {
			for _, node := range []string{"web-1", "web-2"} {
				addAt(t, c, `lat{route="/cart"}`, node, now-10-10*i, 10+i, 20, 500)
			}
		}
		g := grafanaClient{t, "http://" + c.Addr(0), httpClient(t)}
		b := readDashboard(t, "fleet.json")
		for _, node := range []string{".*", "(web-1|web-2)", "web-1"} {
			variables := strings.NewReplacer("$metric", "lat", "$node", node, "$__rate_interval", "1m0s", "$__range", "3600s")
			for _, p := range b.Panels {
				for _, target := range p.Targets {
					form := url.Values{"query": {variables.Replace(target.Expr)}}
					path := "query"
					if !target.Instant {
						path = "query_range"
						form["start"], form["end"], form["step"] = []string{fmt.Sprint(now - 60)}, []string{fmt.Sprint(now)}, []string{"10"}
					}
					status, response := g.call(http.MethodPost, path, form.Encode())
					if status != 200 || !strings.Contains(response, `{"metric":{`) || strings.Contains(response, `"NaN"`) {
						t.Errorf("%s: %s: %d %s", p.Title, form["query"], status, response)
					}
				}
			}
		}
		for _, v := range b.Templating.List {
			// the request that Grafana sends for metrics(.*_bucket)
			path, form := "label/__name__/values", url.Values{"match[]": {`{__name__=~".*_bucket"}`}}
			if inside, ok := strings.CutPrefix(v.Definition, "label_values($metric, "); ok {
				path, form = "label/"+strings.TrimSuffix(inside, ")")+"/values", url.Values{"match[]": {"lat"}}
			}
			if status, response := g.call(http.MethodGet, path, form.Encode()); status != 200 || strings.Contains(response, `"data":[]`) {
				t.Errorf("variable %s: %d %s", v.Name, status, response)
			}
		}
	})
}

// Members export every metric and label that the cluster dashboard and the alert rules use.
func TestDashboards_Cluster(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := startCluster(t, 1)
		addAt(t, c, "lat", "web-1", pastBucket, 1)
		dial(t, c.Addr(0)).post("Query", `{"metric":"none"}`)
		dial(t, c.Addr(0)).post("Query", `{"metric":"lat"}`)
		_, metrics := dial(t, c.Addr(0)).get("/metrics")
		var expressions []string
		for _, p := range readDashboard(t, "cluster.json").Panels {
			for _, target := range p.Targets {
				expressions = append(expressions, target.Expr)
			}
		}
		alerts, err := os.ReadFile("../../docs/grafana/alerts.yaml")
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`(?m)^ +expr: (.*)$`).FindAllStringSubmatch(string(alerts), -1) {
			expressions = append(expressions, m[1])
		}
		if len(expressions) < 25 {
			t.Fatalf("only %d expressions: %q", len(expressions), expressions)
		}
		prometheusLabels := []string{"instance", "job", "le"}
		for _, e := range expressions {
			labels := regexp.MustCompile(`by \(([^)]*)\)`).FindAllStringSubmatch(e, -1)
			for _, name := range regexp.MustCompile(`dmt_[a-z_]+`).FindAllString(e, -1) {
				line := regexp.MustCompile(`(?m)^` + name + `(\{.*\})? .*$`).FindString(metrics)
				if line == "" {
					t.Errorf("%s: members have no %s", e, name)
				}
				for _, by := range labels {
					for label := range strings.SplitSeq(by[1], ", ") {
						if !slices.Contains(prometheusLabels, label) && !strings.Contains(line, label+`="`) {
							t.Errorf("%s: %q has no label %s", e, line, label)
						}
					}
				}
			}
			for _, limit := range regexp.MustCompile(`limit="[a-z]+"`).FindAllString(e, -1) {
				if !strings.Contains(metrics, "dmt_limit{"+limit+"}") {
					t.Errorf("%s: members have no %s", e, limit)
				}
			}
		}
	})
}
