//go:build stack && linux

package stacktest

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

// These tests have VictoriaMetrics as the upstream, with its default settings.

func startVictoriaMetrics(t *testing.T, addr string) prometheus {
	t.Helper()
	p := prometheus{startProcess(t, "victoria-metrics", addr, "victoria-metrics", "-httpListenAddr="+addr, "-storageDataPath=data")}
	p.callUntilOK(http.MethodGet, "/health", "")
	return p
}

// importSamples sends samples in the text format to VictoriaMetrics or vmagent.
func (p *process) importSamples(text string) {
	p.t.Helper()
	p.callUntilOK(http.MethodPost, "/api/v1/import/prometheus", text)
}

// countSeries returns the number of series in samples of the text format.
func countSeries(text string) int {
	isSeen := make(map[string]bool)
	for line := range strings.Lines(text) {
		series, _, _ := strings.Cut(line, "} ")
		isSeen[series] = true
	}
	return len(isSeen)
}

func TestStack_AlertsFireInFrontOfVictoriaMetrics(t *testing.T) {
	t.Parallel()
	addr := freeAddrs(t, 1)[0]
	s := startStackWithoutUpstream(t, addr)
	s.prom = startVictoriaMetrics(t, addr)
	history := s.shop.formatHistory(`region="test",cluster="vmagent",`)
	s.prom.importSamples(history)

	job := fmt.Sprintf("scrape_configs: [{job_name: all, scrape_interval: %v, static_configs: [%s]}]\n", scrapeInterval, s.shop.staticConfigs())
	startVMAgent(t, job, s.prom.process, &process{addr: strings.TrimPrefix(s.balancerURL, "http://")})

	// An import becomes searchable later, and without the history the rules on traffic would fire. This wait
	// follows the start of vmagent, so that it leaves no gap before the first scrapes.
	s.prom.callUntilOK(http.MethodGet, "/internal/force_flush", "")
	s.prom.waitUntilTrue(fmt.Sprintf(`count({cluster="vmagent"} offset %v) == %d`, historyLength/2, countSeries(history)))

	s.compareAlerts(func() {
		s.waitForFirstValues()
		s.rejectsWrites.Store(true)
	})
}

// pastScrapes formats the scrapes of one target that serves ten requests a second. Times are in seconds
// since the origin.
type pastScrapes struct {
	origin time.Time
	text   strings.Builder
}

func (p *pastScrapes) add(name, instance string, from, to int) {
	for at := from; at <= to; at += int(scrapeInterval.Seconds()) {
		count := 10 * (at + 86400)
		for _, series := range []string{`_bucket{le="1",`, `_bucket{le="+Inf",`, "_sum{", "_count{"} {
			fmt.Fprintf(&p.text, "%s%sjob=\"pay\",instance=%q} %d %d\n", name, series, instance, count, p.origin.UnixMilli()+1000*int64(at))
		}
	}
}

func TestStack_VictoriaMetricsFillsLossesButNotDowntimes(t *testing.T) {
	t.Parallel()
	addr := freeAddrs(t, 1)[0]
	c := startCluster(t, "--prometheus-upstream", "http://"+addr)
	leader, _ := c.waitForLeader(1)
	victoria := startVictoriaMetrics(t, addr)

	// This vmagent only turns text into remote write. One queue keeps the order.
	agentAddr := freeAddrs(t, 1)[0]
	agent := startProcess(t, "vmagent", agentAddr, "vmagent", "-httpListenAddr="+agentAddr,
		"-remoteWrite.tmpDataPath=data", "-remoteWrite.queues=1", "-remoteWrite.url=http://"+leader.addr+"/api/v1/write")
	agent.callUntilOK(http.MethodGet, "/health", "")

	// Both receive the scrapes in order, so a last metric shows that all have arrived.
	send := func(both, lost *pastScrapes, lastName string) {
		t.Helper()
		both.add(lastName, "a", -120, -20)
		victoria.importSamples(lost.text.String() + both.text.String())
		agent.importSamples(both.text.String())

		victoria.callUntilOK(http.MethodGet, "/internal/force_flush", "")
		victoria.waitUntilTrue(fmt.Sprintf("count_over_time(%s_count[1h])", lastName))
		prometheus{leader}.waitUntilTrue(fmt.Sprintf(`increase(%s_count{dmt_bound="upper"}[1h]) > 0`, lastName))
	}

	// A busy machine may delay the comparison, which a note then says. Any other result must be right.
	f := func(name string, from, to time.Time, isRight func(graph) bool) {
		t.Helper()
		expression := fmt.Sprintf(`sum(rate(%s_count[1m]))`, name)
		var g graph
		waitFor(t, expression, func() error {
			g = leader.queryGraph(expression, from, to)
			if slices.ContainsFunc(g.notes(), failedComparison.MatchString) {
				return fmt.Errorf("the notes are %q", g.notes())
			}
			return nil
		})
		if len(g.Data.Result) != 1 || !isRight(g) {
			t.Errorf("%s = %.300v, with the notes %q", expression, g.Data.Result, g.notes())
		}
	}

	// Remote write is less far behind than the 30 s that VictoriaMetrics hides.
	now := time.Now().Truncate(scrapeInterval).Add(20 * time.Second)
	at := func(seconds int) time.Time { return now.Add(time.Duration(seconds) * time.Second) }
	both, lost := &pastScrapes{origin: now}, &pastScrapes{origin: now}
	both.add("behind", "a", -620, -20)
	lost.add("behind", "a", -10, 300)
	send(both, lost, "first")

	time.Sleep(time.Until(now)) // the next scrape is overdue
	f("behind", at(-300), now, func(g graph) bool {
		points := g.Data.Result[0].Values
		return g.hasBothSources() && len(points) == 101 && points[100].Value > 9.9
	})

	// A survey has a time every hour here. Both gaps lie between two of them, so each needs a question.
	const begin, gapFrom, gapTo, end = -3 * 3600, -9600, -8400, -2 * 3600
	both, lost = &pastScrapes{origin: now}, &pastScrapes{origin: now}
	for _, name := range []string{"lost", "down"} {
		both.add(name, "a", begin-600, gapFrom)
		both.add(name, "a", gapTo, end+600)
	}
	lost.add("lost", "a", gapFrom+10, gapTo-10)

	// The names of these pods, which dmt lacks, are too long for one expression.
	both.add("rollout", "a", begin-600, end+600)
	for i := range 200 {
		lost.add("rollout", fmt.Sprint(strings.Repeat("pod.", 20), i), gapFrom, gapFrom+20)
	}
	send(both, lost, "second")

	f("lost", at(gapFrom-300), at(gapTo+300), graph.hasBothSources)
	f("down", at(gapFrom-300), at(gapTo+300), graph.isFromDMT)
	f("rollout", at(begin-300), at(end+300), graph.hasBothSources)
}

var failedComparison = regexp.MustCompile("was not compared|could not be checked|can go unnoticed|only dmt's data")
