package datafile

import (
	"fmt"
	"strings"
	"testing"
)

// percentileRows are values with their percentiles and running totals.
const percentileRows = "1.5,0.000000,1\n11.5,0.500000,500\n20.5,0.750000,750\n50.5,0.900000,900\n500.5,0.990000,990\n900.5,1.000000,1000\n"

func TestOpen_RejectsHdrHistogram(t *testing.T) {
	csv := "\"Value\",\"Percentile\",\"TotalCount\",\"1/(1-Percentile)\"\n" + strings.ReplaceAll(percentileRows, "\n", ",2.00\n")
	text := strings.NewReplacer(",", "   ", `"`, "").Replace(csv) + "#[Mean    =  20.1, StdDeviation   =  3.2]\n"
	report := "Running 1m test @ http://localhost\n  Latency Distribution\n 50.000%   11.50ms\n\n" + text + "Requests/sec:  16.67\n"

	for _, file := range []string{csv, text, report, strings.ReplaceAll(text, "\n", "\r\n"), strings.ReplaceAll(csv, "\n", "\r")} {
		wantError(t, file, Options{}, "table of percentiles from HdrHistogram")
		for _, o := range []Options{{}, {CountColumn: "TotalCount"}, {CountColumn: noColumn}, {ValueColumn: "3"}, {ValueColumn: "Value", TimeColumn: noColumn}} {
			wantError(t, file, untimed(o), "table of percentiles from HdrHistogram")
		}
	}
	wantValues(t, csv, Options{Where: []string{"Percentile=0.990000"}}, "500.5")
	wantError(t, csv, untimed(Options{Where: []string{"Percentile!=1.000000"}}), "has percentiles")
}

func TestOpen_AcceptsPercentilesAsTheValues(t *testing.T) {
	wantValues(t, "percentile\n50\n90\n99\n", untimed(Options{ValueColumn: "percentile"}), "50 90 99")
}

func TestOpen_RejectsSummaries(t *testing.T) {
	f := func(text string, o Options, cause string) {
		t.Helper()
		wantError(t, text, untimed(o), cause)
	}
	const table = "Value,Percentile,TotalCount\n" + percentileRows
	f(table, Options{}, `"Percentile" has percentiles`)
	f(table+strings.ReplaceAll(table, ".5,", "0.5,"), Options{}, `"Percentile" has percentiles`)
	f(table, Options{CountColumn: "TotalCount"}, "as running totals do")
	f(percentileRows+"700.5,0.995,995\n800.5,0.998,998\n", Options{ValueColumn: "1"}, "column 2 has percentiles")
	f("quantile;ms\n0,99;90\n0,9;20\n0,5;10\n", Options{ValueColumn: "ms"}, "has percentiles")
	f(`{"quantile":0.5,"value":1}`+"\n"+`{"quantile":0.9,"value":2}`+"\n"+`{"quantile":0.99,"value":9}`, Options{}, "has percentiles")

	f(",0\ncount,9.0\nmean,4.5\nstd,2.7\nmin,0.5\n25%,2.5\n50%,4.5\n75%,6.5\nmax,8.5\n", Options{Header: WithHeader}, "to be statistics")
	f("p50 1\np90 3\np99 9\n", Options{}, "--where 1=p99")
	f("avg 2\nmax 20\nP999 12\np(99) 9\nmedian 1\n", Options{}, "to be statistics")

	f("le,count\n1,5\n2,50\n4,70\n+Inf,71\n", Options{ValueColumn: "le", CountColumn: "count"}, "to be running totals")
	f("ms,cum_count\n4,70\n2,50\n1,5\n", Options{CountColumn: "cum_count"}, "to be running totals")
}

func TestOpen_LoadsWhatOnlyResemblesASummary(t *testing.T) {
	f := func(text string, o Options, warning string) {
		t.Helper()
		wantWarning(t, text, untimed(o), warning)
	}
	var ranked, slowest strings.Builder
	for i := range 20 {
		fmt.Fprintf(&ranked, "%d,%d\n", i/2*i/2, 5*(i+1))
		fmt.Fprintf(&slowest, "%d,%.3f\n", 100+i, 0.98+float64(i)/1000)
	}
	f("value,percentile\n"+ranked.String(), Options{}, "")
	f("value,percentile\n"+slowest.String(), Options{}, "")
	f("value,percentile,count\n1,0.5,50\n2,0.9,40\n3,0.99,9\n4,1,1\n", withCounts, "")
	f("value,percentile\n9,50\n1,90\n5,99\n", Options{}, "")
	f("value,load\n1,50\n5,90\n9,99\n", Options{}, "")
	f("50,1\n75,5\n90,9\n", Options{ValueColumn: "2"}, "")
	f("p1 1\np2 3\np3 9\n", Options{}, "")
	f("mean 1\nmax 3\nmedian 2\nmean 9\n", Options{}, "")

	// The sample ends before the highest ranks.
	long := []string{"value,percentile,note"}
	for i := range 2000 {
		long = append(long, fmt.Sprintf("%d,%d,%s", i, 1+i/20, strings.Repeat("x", 600)))
	}
	f(strings.Join(long, "\n"), Options{}, "")

	const quantiles = "value,quantile\n1,0.5\n5,0.9\n9,0.99\n"
	f(quantiles, Options{CountColumn: noColumn}, "")
	f("#unit=none\n"+quantiles, Options{}, "") // rejected rows are only a part of their table
	f(quantiles, Options{Metric: "m", LabelColumns: []string{"quantile"}}, "")
	wantWarning(t, "time,node,value,quantile\n1795428000,a,1,0.5\n1795428001,a,5,0.9\n1795428002,a,9,0.99\n", Options{}, "")

	f("ms,count\n1,1\n2,2\n3,4\n", withCounts, "")
	f("le,count\n1,5\n2,50\n4,70\n8,3\n", withCounts, "")

	// The values contradict the ranks.
	f("mean 4\nstd 9\nmin 2\n25% 31\n50% 30\n75% 32\nmax 3\n", Options{}, "")
	f("p50 31\np90 30\np99 32\n", Options{}, "")
}

func TestOpen_RefusesADoubtfulSummaryUnlessConfirmed(t *testing.T) {
	f := func(text string, o Options, confirmation string) {
		t.Helper()
		wantError(t, text, untimed(o), "--count-column "+confirmation)
		o.CountColumn = confirmation
		wantWarning(t, text, untimed(o), "")
	}
	f("function,ms\ncount,12\nsum,15\navg,12\nmin,11\nmax,13\n", Options{}, "none")
	f("P40 1\nP50 2\nP60 3\n", Options{}, "none")
	f("50% 1\n75% 2\n90% 4\n99% 9\nmax 20\n", Options{ValueColumn: "2"}, "none")

	f("value,percentile\n1,12\n5,81\n9,83\n", Options{}, "none")
	f("50,1\n90,5\n99,9\n", Options{ValueColumn: "2"}, "none")
	f("value,cumulative\n1,80\n5,95\n9,100\n", Options{}, "none")
	f("pct,ms,count\n50%,1,3\n75%,2,9\n90%,4,2\n99%,9,5\n", Options{ValueColumn: "ms", CountColumn: "count"}, "each=count")

	f("ms,count\n1,1\n2,2\n3,4\n4,8\n5,9\n6,10\n", withCounts, "each=count")
	f("ms,total_count\n1,1\n2,2\n3,4\n", Options{CountColumn: "2"}, "each=total_count")
	wantValues(t, "ms,running\n1,1\n2,2\n3,4\n", Options{CountColumn: "each=running"}, "1x1 2x2 3x4")
}
