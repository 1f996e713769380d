package promapi

import (
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/prometheus/model/labels"
	prom "github.com/prometheus/prometheus/promql"

	"github.com/distributed-median-tracker/dmt/internal/query/querymem"
	"github.com/distributed-median-tracker/dmt/internal/server/metrics"
	"github.com/distributed-median-tracker/dmt/internal/server/nodetest"
	"github.com/distributed-median-tracker/dmt/internal/server/query"
	"github.com/distributed-median-tracker/dmt/internal/server/route"
	"github.com/distributed-median-tracker/dmt/internal/server/upstream"
	"github.com/distributed-median-tracker/dmt/internal/testing/memnet"
)

// These are the Accept headers of Prometheus 2.42 and 3.
const (
	acceptOfPrometheus2 = "application/openmetrics-text;version=1.0.0,application/openmetrics-text;version=0.0.1;q=0.75," +
		"text/plain;version=0.0.4;q=0.5,*/*;q=0.1"
	acceptOfPrometheus3 = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6," +
		"application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;escaping=allow-utf-8;q=0.4," +
		"text/plain;version=0.0.4;q=0.3,*/*;q=0.2"
)

// prober scrapes a member that has one value of lat for each of two routes.
type prober struct {
	t      *testing.T
	mux    http.Handler
	header http.Header
}

func newProber(t *testing.T, o Options) prober {
	node, forwarder := nodetest.Open(t)
	nodetest.Add(t, node, `lat{job="shop",route="/a"}`, "web-1", 5)
	nodetest.Add(t, node, `lat{job="shop",route="/b"}`, "web-1", 7)

	m := metrics.New()
	reader := query.NewReader(node, forwarder, nodetest.NoOutcomes{}, m.ObserveQuery)
	return prober{t, route.NewMux(Routes(reader, nodetest.Errors, m, o), http.NotFound), make(http.Header)}
}

func recordParameters(records ...string) string { return url.Values{"record": records}.Encode() }

func (p prober) get(parameters string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, probePath+"?"+parameters, nil)
	r.Header = p.header
	p.mux.ServeHTTP(w, r)
	return w
}

// wantSeries compares the series of the records, in any order and without the counts of warnings.
func (p prober) wantSeries(want string, records ...string) {
	p.t.Helper()
	w := p.get(recordParameters(records...))
	lines := slices.DeleteFunc(slices.Sorted(strings.Lines(w.Body.String())), func(line string) bool {
		return strings.HasPrefix(line, "#") || strings.HasPrefix(line, warningsMetric)
	})
	if got := strings.TrimSpace(strings.Join(lines, "")); w.Code != http.StatusOK || got != want {
		p.t.Errorf("probe %q = %d %s, want the series %s", records, w.Code, w.Body, want)
	}
}

func (p prober) wantError(status int, want, parameters string) {
	p.t.Helper()
	w := p.get(parameters)
	if body := w.Body.String(); w.Code != status || !strings.Contains(body, want) || strings.Contains(body, "# TYPE") {
		p.t.Errorf("probe %.200s = %d %.500s, want %d with %q and no results", parameters, w.Code, body, status, want)
	}
}

func TestProbe_ExposesResultsAndWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(t, Options{})
		w := p.get(recordParameters(
			`route:p50=histogram_quantile(0.5, sum by (route) (rate(lat{route="/a"}[5m])))`,
			`none = vector(1) == 2`,
			`absent=absent_over_time(unknown[5m])`,
			`route:p50=histogram_quantile(0.5, sum by (route) (rate(lat{route!="/a"}[5m])))`,
			`absent=rate({"line\nbreak 1"}[5m]) or rate(unknown[5m])`,
		))

		const advice = ": dmt stores only histograms, and other metrics need --prometheus-upstream and a token without limits\n"
		const want = `# HELP route:p50 Result of a PromQL expression in dmt.
# TYPE route:p50 gauge
route:p50{route="/a"} 5
route:p50{route="/b"} 7
# HELP absent Result of a PromQL expression in dmt.
# TYPE absent gauge
absent 1
# HELP dmt_probe_warnings Warnings of the expressions of a record. The text format has them as comments.
# TYPE dmt_probe_warnings gauge
dmt_probe_warnings{record="route:p50"} 0
dmt_probe_warnings{record="none"} 0
dmt_probe_warnings{record="absent"} 2
# warning for absent: there is no metric unknown` + advice + `# warning for absent: there is no metric line break 1` + advice
		if w.Code != http.StatusOK || w.Body.String() != want || w.Header().Get("Cache-Control") != "no-store" {
			t.Errorf("probe = %d %v\n%s\nwant an uncached\n%s", w.Code, w.Header(), w.Body, want)
		}

		p.wantSeries("a NaN\nb +Inf\nc -Inf\nd 0.25", "a=0/0", "b=vector(1/0)", "c=-1/0", "d=1/4")
		p.wantSeries("", "n=absent_over_time(lat[5m])")
		p.wantSeries(`n{instance="web-1",job="shop"} 2`, "n=sum by (job, instance) (increase(lat_count[5m]))")
		p.wantSeries("n 1", `n=label_replace(vector(1), "__name__", "other", "", "")`)
		p.wantSeries(`n{a="\"\\\né"} 1`, `n=label_replace(vector(1), "a", "\"\\\né", "", "")`)
	})
}

func TestProbe_FailsAsAWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(t, Options{})
		f := func(want string, records ...string) {
			t.Helper()
			p.wantError(http.StatusBadRequest, want, recordParameters(append([]string{"good=1"}, records...)...))
		}
		for _, text := range []string{"", "=1", "9a=1", "a.b=1", "é=1", `sum(x{a="b"})`} {
			f("is not a metric name", text)
		}
		for _, name := range []string{"up", "scrape_duration_seconds", warningsMetric} {
			f("reserved", name+"=1")
		}
		f("record n: expression is empty", "n")
		f("record n: expression is empty", "n= ")
		f("record n: 1:5: parse error", "n=sum(")
		f("nested more than", "n="+strings.Repeat("(", 200))
		f("record n: the result is a range vector", "n=vector(1)[5m:1m]")
		f("record n: the result is a string", "n='a'")
		f("record n: the result is a histogram", "n=sum(rate(lat[5m]))")
		f("record good: several results have the labels {}", "good=vector(2)")
		f("several results", `good=label_replace(vector(2), "__name__", "other", "", "")`)
		f("not valid UTF-8", `n=label_replace(vector(1), "a", "\xff", "", "")`)

		many := slices.Repeat([]string{"n=vector(1) > 1"}, maxRecords)
		p.wantSeries("", many...)
		f("the limit is 100", many...)

		p.wantError(http.StatusBadRequest, "parameter is missing", "")
		p.wantError(http.StatusBadRequest, "parameters: ", "record=a=1&record=b=%zz")
		p.wantError(http.StatusBadRequest, "timeout", "record=a=1&timeout=soon")
		for _, name := range []string{"records", "partial", "time", "limit"} {
			p.wantError(http.StatusBadRequest, "is not a parameter", "record=a=1&"+name+"=1")
		}
	})
}

func TestProbe_NegotiatesTheFormat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProber(t, Options{})
		const (
			dotted = `label_replace(vector(1), "a.b", "x", "", "")`
			plain  = `label_replace(vector(2), "a_b", "x", "", "")`
		)
		p.header.Set("Accept", acceptOfPrometheus2)
		p.wantSeries(`n{a_b="x"} 1`, "n="+dotted)
		p.wantError(http.StatusBadRequest, "several results", recordParameters("n="+dotted, "n="+plain))
		p.wantError(http.StatusBadRequest, "escaped as a_b", recordParameters(`n=label_replace(`+dotted+`, "a_b", "y", "", "")`))

		p.header.Set("Accept", acceptOfPrometheus3)
		p.wantSeries("n{\"a.b\"=\"x\"} 1\nn{a_b=\"x\"} 2", "n="+dotted, "n="+plain)
		p.wantSeries(`n{a_b="x"} 1`, `n=label_replace(vector(1), "a:b", "x", "", "")`)

		p.header.Set("Accept-Encoding", "gzip")
		for accept, wantType := range map[string]expfmt.FormatType{
			acceptOfPrometheus2: expfmt.TypeTextPlain, acceptOfPrometheus3: expfmt.TypeTextPlain, string(expfmt.FmtProtoDelim): expfmt.TypeProtoDelim,
		} {
			p.header.Set("Accept", accept)
			w := p.get(recordParameters(strings.Repeat("n", 2000) + "=absent_over_time(unknown[5m])")) // long enough for gzip
			body, err := gzip.NewReader(w.Body)
			if err != nil {
				t.Fatal(err)
			}

			format := expfmt.ResponseFormat(w.Header())
			decoder, sum := expfmt.NewDecoder(body, format), 0.0
			for err == nil {
				var family dto.MetricFamily
				if err = decoder.Decode(&family); err == nil {
					sum += family.GetMetric()[0].GetGauge().GetValue()
				}
			}
			if !errors.Is(err, io.EOF) || sum != 2 || format.FormatType() != wantType {
				t.Errorf("Accept %s: got %s, whose gauges sum to %v, and %v; want a result and a warning", accept, format, sum, err)
			}
		}
	})
}

// startUpstream serves the data of each query by its expression, after a second.
func startUpstream(t *testing.T, dataByQuery map[string]string) *upstream.Client {
	network := new(memnet.Network)
	l, err := network.Listen("127.0.0.1:9090")
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		data := strings.ReplaceAll(dataByQuery[r.FormValue("query")], "$T", r.FormValue("time"))
		select {
		case <-time.After(time.Second):
			fmt.Fprintf(w, `{"status":"success","warnings":["theirs"],"data":%s}`, data)
		case <-r.Context().Done():
		}
	})}}
	server.Start()
	t.Cleanup(server.Close)

	dial := func(ctx context.Context, _, address string) (net.Conn, error) { return network.Dial(ctx, address) }
	client, err := upstream.New(upstream.Config{URL: server.URL, Dial: dial})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return client
}

func TestProbe_RecordsResultsOfTheUpstream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		vector := func(samples string) string { return `{"resultType":"vector","result":[` + samples + `]}` }
		p := newProber(t, Options{Upstream: startUpstream(t, map[string]string{
			"cores":         vector(`{"metric":{"__name__":"cores","job":"shop","empty":""},"value":[$T,"4"]}`),
			"scalar(cores)": `{"resultType":"scalar","result":[$T,"NaN"]}`,
			"cores[5m]":     `{"resultType":"matrix","result":[]}`,
			"nothing":       vector(""),
			"native":        vector(`{"metric":{},"histogram":[$T,{"count":"1","sum":"1"}]}`),
			"broken":        vector(`{"metric":{},"value":[$T,"four"]}`),
			"empty":         vector(`{"metric":{}}`),
			"a or b":        vector(`{"metric":{"__name__":"a"},"value":[$T,"1"]},{"metric":{"__name__":"b"},"value":[$T,"1"]}`),
		})})

		p.wantSeries("m NaN\nn{job=\"shop\"} 4", "n=cores", "m=scalar(cores)", "o=nothing")
		p.wantSeries(`n{job="shop"} 0.5`, "n=sum by (job) (increase(lat_count[5m])) / on (job) cores")
		p.wantError(http.StatusBadRequest, "is a range vector", recordParameters("n=cores[5m]"))
		p.wantError(http.StatusBadRequest, "is a histogram", recordParameters("n=native"))
		p.wantError(http.StatusBadRequest, "unexpected data", recordParameters("n=broken"))
		p.wantError(http.StatusBadRequest, "has no value", recordParameters("n=empty"))
		p.wantError(http.StatusBadRequest, "several results", recordParameters("n=a or b"))
		if body := p.get("record=n=cores").Body.String(); !strings.HasSuffix(body, "{record=\"n\"} 1\n# warning for n: theirs\n") {
			t.Errorf("probe = %s, want the upstream's warning", body)
		}

		// The upstream's delay lies between the two records.
		now := float64(time.Now().UnixMilli()) / 1000
		p.wantSeries(fmt.Sprintf("a %v\nb %v", now, now), "a=time()", "o=nothing", "b=time()")

		f := func(scrapeTimeout, timeout string, status int, want string) {
			t.Helper()
			p.header.Set(scrapeTimeoutHeader, scrapeTimeout)
			p.wantError(status, want, "record=a=cores&record=b=cores&timeout="+timeout)
		}
		const late = "record b: upstream Prometheus at http://127.0.0.1:9090: no response"
		f("2.1", "", http.StatusGatewayTimeout, late)
		f("", "1.5", http.StatusGatewayTimeout, late)
		for _, text := range []string{"soon", "NaN", "0", "-1"} {
			f(text, "", http.StatusBadRequest, scrapeTimeoutHeader)
		}
	})
}

func TestProbeTimeout_EndsBeforeTheScrape(t *testing.T) {
	f := func(scrapeTimeout, timeout string, want time.Duration) {
		t.Helper()
		r := &http.Request{Header: http.Header{scrapeTimeoutHeader: {scrapeTimeout}}, Form: url.Values{"timeout": {timeout}}}
		if got, err := probeTimeout(r); got != want || err != nil {
			t.Errorf("probeTimeout with the header %q and the parameter %q = %v, %v, want %v", scrapeTimeout, timeout, got, err, want)
		}
	}
	f("", "", requestTimeout)
	f("10", "", 9500*time.Millisecond)
	f("0.5", "", 450*time.Millisecond)
	f("10", "2s", 2*time.Second)
	f("1e300", "", requestTimeout)
}

func TestExposition_LimitsAllRecordsTogether(t *testing.T) {
	f := func(numSeries, valueBytes int, want string) {
		t.Helper()
		budget := querymem.New(querymem.Limits{}, nil)
		_, account := budget.Open(t.Context())
		e := newExposition(expfmt.FmtText, account)
		samples := make(prom.Vector, numSeries)
		for i := range samples {
			samples[i].Metric = labels.FromStrings("a", fmt.Sprint(i, strings.Repeat("x", valueBytes)))
		}

		if err := e.add("first", samples, nil); err != nil {
			t.Fatal(err)
		}
		if large := budget.Stats()[2]; large.UsedBytes == 0 {
			t.Errorf("after %d series, the budget has %+v, want them counted as a large query", numSeries, large)
		}
		if err := e.add("second", samples, nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("second add of %d series = %v, want %q", numSeries, err, want)
		}
	}
	f(maxProbeSeries/2+1, 0, "more than 100000 series")
	f(17, 1<<20, "more than 32 MiB")
}
