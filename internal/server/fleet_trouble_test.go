package server_test

import (
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"

	"github.com/distributed-median-tracker/dmt/client"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/stream/streamtest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/window"
)

var (
	memberAddr   = flag.String("dmt.member", "", "address of an empty member of any release, for BenchmarkShareCounted")
	sendsClassic = flag.Bool("dmt.classic", false, "let BenchmarkShareCounted send classic histograms instead of native ones")
	firstHistory = flag.Uint64("dmt.first-history", 0, "seed of the first history of each kind of sender")
)

// settlingTime is long enough for the leader to commit all classic scrapes and all last jumps.
const settlingTime = stream.JumpTimeout + 2*assemblyTime

// troubledSender is a history that arrives by one protocol, under a metric name of its own.
type troubledSender struct {
	name     string
	protocol string // native, classic or otlp
	history  streamtest.History
}

func troubledSenders(kinds []streamtest.Kind, seeds uint64, protocols ...string) (senders []troubledSender) {
	for _, kind := range kinds {
		for i := range seeds {
			seed, protocol := *firstHistory+i, protocols[i%uint64(len(protocols))]
			name := strings.NewReplacer(" ", "_", "-", "_", ",", "").Replace(fmt.Sprint(kind.Name, " ", protocol, seed))
			senders = append(senders, troubledSender{name, protocol, kind.History(seed)})
		}
	}
	return senders
}

// troubleStart returns the time at which the histories begin. No scrape is at the edge of a minute.
func troubleStart() time.Time {
	return time.Now().Add(-streamtest.MaxDuration).Truncate(time.Hour).Add(time.Millisecond)
}

// sendHistories sends the samples of all senders, with one remote write request for every 15 s.
func sendHistories(t testing.TB, addr string, begin time.Time, senders []troubledSender) {
	t.Helper()
	series := make(map[time.Duration][][]byte)
	exports := make(map[time.Duration][]byte) // concatenated protobuf messages merge
	for _, sender := range senders {
		for _, s := range sender.history {
			p := fleetPoint{fleetMetric: fleetMetric{sender.name + s.Name, s.Route}, start: begin.Add(s.Start), at: begin.Add(s.At)}
			p.bins, p.sum = fleetBins(s.Bins), s.Sum

			slot := s.At.Truncate(15 * time.Second)
			if sender.protocol != "otlp" {
				series[slot] = append(series[slot], p.scrapedSeries(sender.name, sender.protocol == "classic", s.IsStale)...)
			} else if !s.IsStale {
				exports[slot] = append(exports[slot], asOTLP(t, p).body...)
			}
		}
	}

	for slot := time.Duration(0); slot < streamtest.MaxDuration; slot += 15 * time.Second {
		var requests []fleetRequest
		if series[slot] != nil {
			requests = append(requests, fleetRequest{remoteWrite: true, body: writetest.Compressed(series[slot]...)})
		}
		if exports[slot] != nil {
			requests = append(requests, fleetRequest{body: exports[slot]})
		}
		for _, r := range requests {
			if status, response := r.post(t, addr); status/100 != 2 {
				t.Fatalf("request at %v = %d %q, want it accepted", slot, status, response)
			}
		}
	}
}

// scrapedSeries encodes the point, or its stale markers, as a native or classic histogram.
func (p fleetPoint) scrapedSeries(instance string, isClassic, isStale bool) (series [][]byte) {
	target := []string{"instance", instance}
	switch {
	case isClassic && isStale:
		return writetest.StaleClassic(p.name, p.at, p.classicHistogram(), "instance", instance, "route", p.route)
	case isClassic:
		return writetest.Classic(p.name, p.at, p.classicHistogram(), "instance", instance, "route", p.route)
	case isStale:
		return [][]byte{p.staleMarker(target)}
	}
	return [][]byte{p.remoteWriteSeries(target)}
}

func countsByName(t testing.TB, c *client.Client) map[string]uint64 {
	t.Helper()
	metrics, err := c.Metrics(t.Context(), window.Linearizable)
	if err != nil {
		t.Fatal(err)
	}

	counts := make(map[string]uint64)
	for _, m := range metrics {
		counts[m.Metric.Name()] += m.Count
	}
	return counts
}

// The package stream tries many more seeds, without protocols and storage.
func TestFleet_CountsSendersInTrouble(t *testing.T) {
	t.Parallel()
	if raceDetector {
		t.Skip("the test is sequential")
	}
	inBubble(t, func(t *testing.T) {
		c, begin := startCluster(t, 1), troubleStart()
		waitForStreamFormat(t, c.Server(0))
		honest := troubledSenders(streamtest.Honest, uint64(testenv.Rounds(3, 6)), "classic", "native", "otlp")
		misconfigured := troubledSenders(streamtest.Misconfigured, 2, "classic", "native")
		ambiguous := troubledSenders(streamtest.Ambiguous, 2, "classic", "native")
		sendHistories(t, c.Addr(0), begin, slices.Concat(honest, misconfigured, ambiguous))
		time.Sleep(settlingTime)

		counts := countsByName(t, c.Client())
		for _, s := range honest {
			least, most := s.history.LeastCount(s.protocol == "classic"), s.history.NewValues()
			if got := counts[s.name]; got < least || got > most {
				t.Errorf("%s: %d values are counted, want %d to %d", s.name, got, least, most)
			}

			// A restart that passes as a partial fall is lost, and must be listed. No other history has a loss.
			isLoss := func(o client.SenderOutcome) bool { return o.Effect == "loss" }
			mayLose := slices.ContainsFunc(s.history, func(s streamtest.Sample) bool { return s.MayBePartial })
			hasLost := mayLose && counts[s.name] < s.history.ByResetRule(s.protocol == "classic")
			if slices.ContainsFunc(outcomesOf(t, c.Client(), s.name), isLoss) != hasLost {
				t.Errorf("%s: the outcomes are %+v, want a loss: %t", s.name, outcomesOf(t, c.Client(), s.name), hasLost)
			}
			s.checkMinutes(t, c.Client(), begin)
			s.checkQuietTimes(t, c.Addr(0), begin)
		}
		for _, s := range misconfigured {
			if got, most := counts[s.name], s.history.NewValues(); got > most {
				t.Errorf("%s: %d values are counted, want at most %d", s.name, got, most)
			}
		}
		for _, s := range ambiguous {
			isProblem := func(o client.SenderOutcome) bool { return o.Effect != "expected" }
			if got, most := counts[s.name], s.history.ByResetRule(false); got > most || !slices.ContainsFunc(outcomesOf(t, c.Client(), s.name), isProblem) {
				t.Errorf("%s: %d values are counted, with the outcomes %+v, want at most %d and a problem", s.name, got, outcomesOf(t, c.Client(), s.name), most)
			}
		}
	})
}

func outcomesOf(t testing.TB, c *client.Client, name string) []client.SenderOutcome {
	t.Helper()
	senders, err := c.Senders(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	return senders.Outcomes
}

// newValuesByStep adds up the new values by the start of their step, in Unix seconds.
func (s troubledSender) newValuesByStep(begin time.Time, step time.Duration) map[int64]uint64 {
	values := make(map[int64]uint64)
	for _, sample := range s.history {
		values[begin.Add(sample.At).Truncate(step).Unix()] += sample.NewValues
	}
	return values
}

// checkMinutes checks that the values are stored in the minutes of their scrapes.
func (s troubledSender) checkMinutes(t *testing.T, c *client.Client, begin time.Time) {
	t.Helper()
	span := window.Span{From: begin.Unix(), To: begin.Add(streamtest.MaxDuration).Unix()}
	answer, err := c.Query(t.Context(), window.Query{Metric: window.Metric(s.name + "{*}"), Span: span, Step: time.Minute})
	if err != nil {
		t.Fatalf("Query(%s) = %v", s.name, err)
	}

	want := s.newValuesByStep(begin, time.Minute)
	var misdated uint64
	for _, r := range answer.Results {
		misdated += r.Count - min(r.Count, want[r.Span.From])
	}
	if misdated > s.history.NewValues()/100 {
		t.Errorf("%s: %d of %d values are in the wrong minute, want at most 1 %%", s.name, misdated, s.history.NewValues())
	}
}

// checkQuietTimes checks that PromQL spreads no errors, and no traffic, over half an hour without any.
// Only a scrape or an OTLP start time can show that there was none.
func (s troubledSender) checkQuietTimes(t *testing.T, addr string, begin time.Time) {
	t.Helper()
	scrapedSteps := s.newValuesByStep(begin, 30*time.Minute)
	for _, route := range []string{"ok", "error"} {
		form := url.Values{
			"query": {fmt.Sprintf(`sum(increase(%s_count{route=%q}[30m])) > 0`, s.name, route)},
			"start": {fmt.Sprint(begin.Add(30 * time.Minute).Unix())},
			"end":   {fmt.Sprint(begin.Add(streamtest.MaxDuration).Unix())},
			"step":  {"30m"},
		}
		_, body := grafanaClient{t, "http://" + addr, httpClient(t)}.call(http.MethodPost, "query_range", form.Encode())
		var response struct{ Data struct{ Result model.Matrix } }
		if err := json.Unmarshal([]byte(body), &response); err != nil || route == "ok" && len(response.Data.Result) == 0 {
			t.Fatalf("%s = %s, want a series", form["query"], body)
		}

		ofRoute := s
		ofRoute.history = slices.DeleteFunc(slices.Clone(s.history), func(s streamtest.Sample) bool { return s.Route != route })
		want := ofRoute.newValuesByStep(begin, 30*time.Minute)
		for _, series := range response.Data.Result {
			for _, p := range series.Values {
				step := p.Timestamp.Add(-30 * time.Minute).Unix()
				if _, wasScraped := scrapedSteps[step]; want[step] == 0 && (wasScraped || s.protocol == "otlp") {
					t.Errorf("%s = %v at %v, want no values", form["query"], p.Value, p.Timestamp.Time().Sub(begin))
				}
			}
		}
	}
}

// BenchmarkShareCounted prints the scoreboard of a running member, with 20 histories of each kind of
// sender. Many more would fill the member's table of problems, and hide warnings.
func BenchmarkShareCounted(b *testing.B) {
	if *memberAddr == "" {
		b.Skip("needs -dmt.member")
	}
	c, err := client.New([]string{*memberAddr}, client.Options{})
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close(b.Context())

	const histories = 20
	protocol, begin := "native", troubleStart()
	if *sendsClassic {
		protocol = "classic"
	}

	var senders []troubledSender
	for _, class := range streamtest.Classes {
		senders = append(senders, troubledSenders(class.Kinds, histories, protocol)...)
	}
	sendHistories(b, *memberAddr, begin, senders)
	time.Sleep(settlingTime)

	var scores []*streamtest.Score
	for _, class := range streamtest.Classes {
		for _, kind := range class.Kinds {
			score := class.NewScore(kind)
			for _, s := range troubledSenders([]streamtest.Kind{kind}, histories, protocol) {
				count, warns := s.query(b, c, begin.Add(class.Since))
				score.Add(s.history, *sendsClassic, count, warns)
			}
			scores = append(scores, score)
		}
	}
	fmt.Print(streamtest.FormatScores(scores))
}

// query returns the sender's count from a time on, and whether the query warns of the sender.
func (s troubledSender) query(t testing.TB, c *client.Client, from time.Time) (count uint64, warns bool) {
	t.Helper()
	span := window.Span{From: from.Unix(), To: from.Add(streamtest.MaxDuration).Unix()}
	answer, err := c.Query(t.Context(), window.Query{Metric: window.Metric(s.name + "{*}"), Span: span})
	if err != nil && !errors.Is(err, client.ErrNoData) && !errors.Is(err, client.ErrUnknownMetric) {
		t.Fatalf("Query(%s) = %v", s.name, err)
	}

	for _, r := range answer.Results {
		count += r.Count
	}
	return count, slices.ContainsFunc(answer.Warnings, func(w string) bool { return strings.Contains(w, "dmt senders") })
}
