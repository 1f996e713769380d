package server_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/api/dmt/v1/dmtv1connect"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

// Each label set has its own power of two as its value, so a sum tells which of them a selector has picked.
func TestSelector_PicksTheSameValuesAsInPromQL(t *testing.T) {
	t.Parallel()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	inBubble(t, func(t *testing.T) {
		cluster := startCluster(t, 1)
		c := dial(t, cluster.Addr(0))
		now := time.Now().Unix()

		for i := range 40 {
			var labels []window.Label
			for _, name := range []string{"route", "only", "version", oneOf(r, "job", "__res_job")} {
				if r.IntN(3) > 0 {
					labels = append(labels, window.Label{Name: name, Value: oneOf(r, "a", "b", "ab")})
				}
			}
			metric, _ := window.NewMetric("lat", labels...)
			addAt(t, cluster, string(metric), fmt.Sprint("web-", i%3), now-120, 1<<i)
		}

		for range testenv.Rounds(150, 2000) {
			var conditions []string
			for range r.IntN(4) {
				label, op := oneOf(r, "route", "only", "version", "job", "absent"), oneOf(r, "=", "=", "=", "!=", "=~", "!~")
				conditions = append(conditions, label+op+strconv.Quote(oneOf(r, "a", "b", "ab", "", "a.*", "a|")))
			}
			braces := "{" + strings.Join(conditions, ",") + "}"

			var query struct {
				Results []struct {
					Shape struct{ Stats []struct{ Value float64 } }
				}
			}
			status, body := c.post("Query", fmt.Sprintf(`{"metric":%q,"stats":["sum"]}`, "lat"+braces))
			if err := json.Unmarshal([]byte(body), &query); err != nil || status != 200 {
				t.Fatalf("Query(lat%s) = %d %s, %v", braces, status, body, err)
			}
			got := "0"
			for _, result := range query.Results {
				got = strconv.FormatFloat(result.Shape.Stats[0].Value, 'f', -1, 64)
			}

			expression := fmt.Sprintf("sum(increase(lat_sum%s[1h])) or vector(0)", braces)
			if _, body = c.get("/api/v1/query?query=" + url.QueryEscape(expression)); !strings.Contains(body, `,"`+got+`"]`) {
				t.Fatalf("the sum of lat%s is %s, but PromQL returns %s", braces, got, body)
			}
		}
	})
}

func TestSelector_OnlyNamesOneLabelSet(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		m.add(`pay{route="/a"}`, "old", "1m")
		m.add(`pay{route="/a",version="2"}`, "new", "1m", "2m")

		for _, one := range []string{`"metric":"pay{route=\"/a\",only}"`, `"metric":"pay{route=\"/a\"}","only":true`} {
			m.expect("Query", one, `"count":"1"`)
			m.expect("Nodes", one, `{"nodes":[{"node":"old"`)
			m.expect("Outliers", one, `"nodes":1`)
			m.expect("MatchNodes", one, `"names":["old"]`)
			m.expect("Explain", one+`,"last":"1h"`, `"metric":"pay{route=\"/a\",only}"`)
		}
		m.expect("Query", `"metric":"pay{route=\"/a\"}"`, `"count":"3"`)
		m.expect("Query", `"metric":"pay{route=\"/a\",*}","only":true`, `"count":"3"`)
		m.expect("Changes", `"names":["pay{only}"]`, `"reason":"bad_metric"`)
	})
}

func TestRemoval_NeedsAStarOrOnlyIfTheReadingsDiffer(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		of := func(selector string) string { return fmt.Sprintf(`"metric":%q,"last":"1h"`, selector) }
		m.add(`pay{route="/a"}`, "web-1", "1m")
		m.add(`pay{route="/a",version="2"}`, "web-2", "1m", "2m")
		m.add(`pay{route="/b"}`, "web-1", "1m")
		m.add(`pay{__res_job="shop",route="/b"}`, "web-1", "1m")

		for _, selector := range []string{"pay", `pay{route="/a"}`} {
			m.expect("Delete", of(selector)+`,"nodes":["web-1"]`, `"reason":"further_labels"`)
			m.expect("Quarantine", of(selector), `"reason":"further_labels"`)
			m.expect("PlanRemoval", `"delete":true,"request":{`+of(selector)+`}`, `"reason":"further_labels"`)
		}
		m.expect("Delete", of("pay"), `write 'pay{*}' to include them, or 'pay{only}' to leave them out`)
		m.expect("Query", of("pay"), `"count":"5"`)

		// A resource label is no further label.
		m.expect("Delete", of(`pay{route="/b"}`), `"values":"2"`)

		// A delete would take quarantined values too. A release takes no others.
		m.expect("Quarantine", of("pay")+`,"release":true`, `"values":"0"`)
		m.expect("Quarantine", of(`pay{version="2",*}`), `"values":"2"`)
		m.expect("Delete", of(`pay{route="/a"}`), `"reason":"further_labels"`)
		m.expect("Quarantine", of(`pay{route="/a"}`)+`,"release":true`, `"reason":"further_labels"`)
		m.expect("Quarantine", of(`pay{route="/a",version="2"}`)+`,"release":true`, `"values":"2"`)

		m.expect("Delete", of(`pay{route="/a"}`)+`,"only":true`, `"values":"1"`)
		m.expect("Delete", of(`pay{route="/a",*}`)+`,"only":true`, `"values":"2"`)
	})
}

func TestQuarantine_CoversLaterLabelSetsAndEndsByItsOwnText(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		const bad, release = `"nodes":["bad"],"allow_coarsening":true`, `,"release":true`
		m.add("pay", "bad", "1m")
		m.add("pay", "good", "1m")

		m.expect("Quarantine", `"metric":"pay",`+bad, `"values":"1"`)
		m.add(`pay{version="2"}`, "bad", "1m")
		m.expect("Query", `"metric":"pay"`, `"count":"1"`)
		m.expect("Quarantine", `"metric":"pay",`+bad+release, `"values":"2"`)
		m.expect("Quarantines", "", `"ended"`)

		// This is also the entry of a quarantine that 0.11.0 has logged for the text "pay".
		m.expect("Quarantine", `"metric":"pay{only}",`+bad, `"values":"1"`)
		m.expect("Quarantines", "", `"metric":"pay{only}"`)
		m.expect("Quarantine", `"metric":"pay{version=\"2\"}",`+bad, `"values":"1"`)

		// The text of another node's quarantine needs the check.
		m.expect("Quarantine", `"metric":"pay","nodes":["good"]`+release, `"reason":"further_labels"`)
		m.expect("Quarantine", `"metric":"pay",`+bad+release, `"values":"1"`)
		m.add("pay", "bad", "1m")
		m.expect("Query", `"metric":"pay"`, `"count":"3"`)
	})
}

func TestDelete_OfAWholeMetricEndsTheQuarantineWithItsText(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		m.add("pay", "bad", "1m")
		m.expect("Quarantine", `"metric":"pay","nodes":["bad"]`, `"values":"1"`)
		m.expect("Quarantine", `"metric":"pay","last":"1h"`, `"values":"0"`)
		m.expect("Delete", `"metric":"pay","whole_metric":true`, `"aside":"1"`)

		m.add("pay", "bad", "1m")
		m.expect("Query", `"metric":"pay"`, `"count":"1"`)
	})
}

func TestRelease_LeavesTheQuarantineOfAFurtherLabel(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		const release = `,"release":true`
		m.add(`pay{__res_job="shop"}`, "web-1", "1m")

		// No label set has this route yet.
		m.expect("Quarantine", `"metric":"pay{route=\"/new\",*}","nodes":["web-1"]`, `"values":"0"`)
		m.expect("Quarantine", `"metric":"pay"`+release, `"values":"0"`)
		m.add(`pay{route="/new"}`, "web-1", "1m")
		m.expect("Query", `"metric":"pay"`, `"count":"1"`)

		m.expect("Quarantine", `"metric":"pay"`+release, `write 'pay{*}' to include them, or 'pay{only}' to leave them out`)
		m.expect("PlanRemoval", `"request":{"metric":"pay"`+release+`}`, `"reason":"further_labels"`)
		m.expect("Quarantine", `"metric":"pay{*}"`+release, `"values":"1"`)

		// A resource label is no further label.
		m.expect("Quarantine", `"metric":"pay{job=\"shop\"}"`, `"values":"1"`)
		m.expect("Quarantine", `"metric":"pay"`+release, `"values":"1"`)
	})
}

// After the delete of a whole metric, new values are hidden exactly by the quarantines that also cover other metrics.
func TestDelete_OfAWholeMetricChangesNoOtherQuarantine(t *testing.T) {
	const own = `pay{route="/a"}`
	for _, tt := range []struct {
		quarantines []string
		isHidden    bool
	}{
		{quarantines: []string{own, `pay{route="/b"}`, `pay{route!="/a",version="2"}`, `other{*}`}},
		{quarantines: []string{`pay{job="shop",route="/a"}`}},
		{quarantines: []string{`pay{route="/a",version="2"}`}},
		{quarantines: []string{`pay{*}`}, isHidden: true},
		{quarantines: []string{`pay{route="/a",only}`, `pay{*}`}, isHidden: true},
		{quarantines: []string{own, `pay{*}`}, isHidden: true},
		{quarantines: []string{own, `pay{route=~"/.*"}`}, isHidden: true},
		{quarantines: []string{own, `pay{route="/a",version="2"}`}},
	} {
		t.Run(strings.Join(tt.quarantines, " "), func(t *testing.T) {
			t.Parallel()
			inBubble(t, func(t *testing.T) {
				m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
				const metric = `pay{__res_job="shop",route="/a"}`
				m.add(metric, "bad", "1m")

				// The quarantines have different nodes, so that none supersedes another.
				for i, selector := range tt.quarantines {
					m.expect("Quarantine", fmt.Sprintf(`"metric":%q,"nodes":["bad","n%d"]`, selector, i), `"values"`)
				}

				m.expect("Delete", fmt.Sprintf(`"metric":%q,"whole_metric":true`, own), `"values"`)

				m.add(metric, "bad", "1m")
				if _, body := m.post("Query", `{"metric":"pay"}`); strings.Contains(body, `"count":"1"`) == tt.isHidden {
					t.Errorf("a query for a later value returns %s, want it hidden: %v", body, tt.isHidden)
				}
			})
		})
	}
}

func TestRelease_ByItsOwnTextLeavesTheQuarantineOfAnotherNode(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		m := guardedMember{t, dial(t, startWithMonths(t).Addr(0)).post}
		m.add("pay", "web-1", "1m")
		m.expect("Quarantine", `"metric":"pay","nodes":["web-1"]`, `"values":"1"`)
		m.add(`pay{version="2"}`, "web-2", "1m")
		m.expect("Quarantine", `"metric":"pay{version=\"2\"}","nodes":["web-2"]`, `"values":"1"`)

		m.expect("Quarantine", `"metric":"pay","release":true`, `"values":"1"`)
		m.expect("Query", `"metric":"pay"`, `"count":"1"`)
	})
}

// A gateway of 0.11.0 merges the parts of old and new members, so both must read its selector alike.
func TestFederation_ReadsSelectorsInTheStoredForm(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		c := dial(t, startWithMonths(t).Addr(0))
		m := guardedMember{t, c.post}
		m.add("pay", "old", "1m")
		m.add(`pay{version="2"}`, "new", "1m")

		member := dmtv1connect.NewFederationClient(c.httpClient, "http://"+c.address)
		begun, err := member.Begin(t.Context(), new(dmtv1.BeginRequest))
		if err != nil {
			t.Fatal(err)
		}

		for selector, want := range map[string]int{"pay": 1, "pay{*}": 2} {
			for _, req := range []*dmtv1.ReadRequest{
				{Kind: dmtv1.ReadRequest_NODES, Query: &dmtv1.QueryRequest{Metric: selector}},
				{Kind: dmtv1.ReadRequest_METRICS, Search: &dmtv1.MetricSearch{Selector: selector}},
			} {
				req.ClusterId, req.Precision, req.Grid = begun.GetClusterId(), begun.GetPrecision(), begun.GetRetained()
				stream, err := member.Read(t.Context(), req)
				if err != nil {
					t.Fatal(err)
				}

				rows := 0
				for stream.Receive() {
					rows += len(stream.Msg().GetRows())
				}
				if err := errors.Join(stream.Err(), stream.Close()); err != nil || rows != want {
					t.Errorf("Read(%v) = %d rows, %v, want %d", req, rows, err, want)
				}
			}
		}
	})
}
