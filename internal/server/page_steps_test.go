package server_test

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/distributed-median-tracker/dmt/client/clustertest"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite/writetest"
	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
	"github.com/distributed-median-tracker/dmt/raftfsm"
	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
)

// steadyTarget measures one value a second. Its times are in seconds from the start of the test.
type steadyTarget struct {
	name, job       string
	interval, phase int
	isClassic       bool
	downFrom, upAt  int // it is not scraped in between
}

// scrapeSteadily sends the scrapes of some targets while the given seconds pass.
func scrapeSteadily(t *testing.T, address string, seconds int, targets ...steadyTarget) {
	t.Helper()
	for second := range seconds {
		var series [][]byte
		for i, s := range targets {
			if second%s.interval != s.phase || s.downFrom <= second && second < s.upAt {
				continue
			}

			count := uint64(second + 1)
			h := &dto.Histogram{SampleCount: &count, SampleSum: new(float64(count) * 0.75)}
			labels := []string{"instance", fmt.Sprint("pod-", i), "job", s.job}
			if s.isClassic {
				h.Bucket = []*dto.Bucket{{UpperBound: new(0.5)}, {UpperBound: new(1.0), CumulativeCount: &count}}
				series = append(series, writetest.Classic(s.name, time.Now(), h, labels...)...)
			} else {
				h.PositiveSpan = []*dto.BucketSpan{{Length: new(uint32(1))}}
				h.PositiveDelta = []int64{int64(count)}
				series = append(series, writetest.Histogram(writetest.Labels(append(labels, "__name__", s.name)...), time.Now(), h))
			}
		}

		if len(series) > 0 {
			if status, response := remoteWrite(t, address, writetest.Compressed(series...)); status != http.StatusNoContent {
				t.Fatalf("write = %d %q, want 204", status, response)
			}
		}
		time.Sleep(time.Second)
	}
}

var heatColumnPattern = regexp.MustCompile(`data-from="(\d+)" data-to="(\d+)"[^>]*><title>[^<]*values ([\d,]+)`)

// heatMapRates returns the values per second in each column of a page's heat map, and the rest of the page.
func heatMapRates(t *testing.T, c *testClient, path string) (rates []float64, above, heatMap string) {
	t.Helper()
	_, body := c.get(path)
	above, heatMap, _ = strings.Cut(body, `id="heatmap"`)

	for _, m := range heatColumnPattern.FindAllStringSubmatch(heatMap, -1) {
		from, _ := strconv.Atoi(m[1])
		to, _ := strconv.Atoi(m[2])
		count, _ := strconv.Atoi(strings.ReplaceAll(m[3], ",", ""))
		rates = append(rates, float64(count)/float64(to-from))
	}
	if len(rates) == 0 {
		t.Fatalf("GET %s has no heat map: %s", path, body)
	}
	return rates, above, heatMap
}

func TestPage_StepsHaveWholeScrapes(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		const seconds, hatching = 80 * 60, `-gap)"`
		targets := []steadyTarget{
			{name: "mixed", job: "a", interval: 45},
			{name: "mixed", job: "b", interval: 60},
			{name: "gap", job: "a", interval: 15, downFrom: seconds - 500, upAt: seconds - 400},
			{name: "stopped", job: "a", interval: 15, downFrom: seconds / 2, upAt: seconds},
		}
		intervals := []int{15, 20, 30, 45, 60}
		for _, interval := range intervals {
			targets = append(targets, steadyTarget{name: fmt.Sprint("classic_", interval), job: "a", interval: interval, isClassic: true})
			for _, phase := range []int{0, 2, 13} {
				targets = append(targets, steadyTarget{name: fmt.Sprint("pods_", interval), job: "a", interval: interval, phase: phase})
			}
		}

		// The member idles until the finest rows of single nodes expire, and need not verify its file every minute.
		keepNode := time.Duration(testenv.Rounds(2, 6)) * time.Hour
		tiers := window.StandardTiers()
		tiers[0].KeepNode = int64(keepNode / time.Second)
		cluster := startCluster(t, 1, clustertest.Options{Raft: raftfsm.Options{
			Tiers: tiers, Storage: storage.Options{VerifyPause: time.Hour},
		}})

		began := time.Now().Unix()
		scrapeSteadily(t, cluster.Addr(0), seconds, targets...)
		member, gateway := dial(t, cluster.Addr(0)), dial(t, startGateway(t, nil, cluster).Addr())

		// The windows end before the present, so that all their steps are complete.
		path := func(name string, length, end int64) string {
			return fmt.Sprintf("/metric?metric=%s%%7B*%%7D&from=%d&to=%d", name, began+end-length, began+end)
		}
		wantSteady := func(c *testClient, path string, want float64) {
			t.Helper()
			rates, above, heatMap := heatMapRates(t, c, path)
			if slices.Min(rates) != want || slices.Max(rates) != want || strings.Contains(above+heatMap, hatching) {
				t.Errorf("GET %s has the rates %v and %d gaps, want %v without gaps", path, rates, strings.Count(above+heatMap, hatching), want)
			}
		}

		const end = seconds - 250
		for _, interval := range intervals {
			for _, length := range []int64{300, 900, 3600} {
				wantSteady(member, path(fmt.Sprint("classic_", interval), length, end), 1)
				wantSteady(member, path(fmt.Sprint("pods_", interval), length, end), 3)
			}
			wantSteady(member, path(fmt.Sprint("pods_", interval), 300, end)+"&by=node&graph=p90", 3)
		}
		wantSteady(member, path("mixed", 900, end), 2)
		wantSteady(gateway, path("pods_45", 900, end), 3)

		wantPage(t, member, path("pods_45", 900, end)+"&graph=rate", http.StatusOK, "per second, in steps of 1m30s")
		wantPage(t, member, "/metric?metric=pods_45%7B*%7D&last=1d", http.StatusOK, "Steps of 6m")
		wantPage(t, member, path("mixed", 900, end)+"&node=pod-1", http.StatusOK, "Steps of 1m<")
		wantPage(t, member, "/metric?metric=stopped%7B*%7D&last=45m", http.StatusOK, "Steps of 30s")
		wantPage(t, member, "/plot.svg?metric=pods_15%7B*%7D&last=15m&step=10s", http.StatusOK, "steps of 10s")

		if _, _, heatMap := heatMapRates(t, member, path("gap", 900, end)); strings.Count(heatMap, hatching) != 1 {
			t.Errorf("the heat map of one outage has %d gaps, want 1", strings.Count(heatMap, hatching))
		}

		// A step that has no scrape yet ends at the present.
		time.Sleep(time.Until(time.Now().Truncate(time.Minute).Add(time.Minute + 5*time.Second)))
		wantPage(t, member, "/metric?metric=classic_60%7B*%7D&last=5m", http.StatusOK, fmt.Sprintf(`data-to="%d"`, time.Now().Unix()+5))

		// The rows of single nodes now have only minutes.
		time.Sleep(keepNode + time.Hour)
		wantPage(t, member, path("classic_45", 900, end)+"&node=pod-16", http.StatusOK, "Steps of 1m30s")
	})
}

func TestPage_ShowsRegularPausesOfExactValues(t *testing.T) {
	t.Parallel()
	inBubble(t, func(t *testing.T) {
		cluster, now := startCluster(t, 1), time.Now().Unix()
		for i := range int64(20) {
			addAt(t, cluster, "lat", "web-1", now-30*i, 5)
		}
		wantPage(t, dial(t, cluster.Addr(0)), "/metric?metric=lat&last=10m", http.StatusOK, "Steps of 10s")
	})
}
