package fleet

import (
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/distributed-median-tracker/dmt/storage"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

var diskServices = flag.Int("services", 1, "size of the loads in BenchmarkDisk")

const (
	// diskService is the simulated service of BenchmarkDisk. Its traffic is closest to the mean of all services.
	diskService = 1

	// sketchVariants is the number of sketches that are drawn for each kind of series. With fewer, a block would
	// contain equal rows, and compress too well.
	sketchVariants = 1024

	diskPrecision = 7
)

// diskLoad is a set of nodes with equal kinds of series.
type diskLoad struct {
	name            string
	intervalSeconds int64
	nodes, kinds    int // of one service

	// names returns the metric and node of a series on the given day.
	names func(service, node, kind int, day int64) (metric, nodeName string)
	// draw returns the values of a series in the given time.
	draw func(r *rand.Rand, kind int, seconds int64) (*sketch.Sketch, error)
}

// BenchmarkDisk measures the state file after a day and after a year with the standard retention. The log clock
// passes through that time, so rows are rolled up and expire as in a member. The load has no checkpoints of streams.
func BenchmarkDisk(b *testing.B) {
	for _, load := range []diskLoad{nativeLoad(), classicLoad(), podAsNodeLoad(), ownLoad(1), ownLoad(100)} {
		for _, days := range []int64{1, 365} {
			b.Run(fmt.Sprintf("%s/days=%d", load.name, days), func(b *testing.B) {
				var path string
				for b.Loop() {
					path = filepath.Join(b.TempDir(), "state.db")
					load.writeHistory(b, path, days)
				}
				reportFileSize(b, path, *diskServices*load.nodes*load.kinds)
			})
		}
	}
}

func reportFileSize(b *testing.B, path string, series int) {
	tables, err := storage.MeasureFile(path)
	if err != nil {
		b.Fatal(err)
	}
	var pageBytes int64
	for _, t := range tables {
		pageBytes += t.PageBytes
		if testing.Verbose() {
			b.Logf("%s: %d kB", t.Name, t.PageBytes/1000)
		}
	}
	info, err := os.Stat(path)
	if err != nil {
		b.Fatal(err)
	}

	b.ReportMetric(float64(pageBytes)/1e6/float64(series), "MB/series")
	b.ReportMetric(float64(info.Size())/1e6, "MB-file")
	b.ReportMetric(float64(pageBytes)/1e6, "MB-used")
}

// writeHistory writes a state file with the given number of days, which end at noon.
func (l diskLoad) writeHistory(b *testing.B, path string, days int64) {
	db, err := storage.Open(path, storage.Options{FlushEvery: -1})
	if err != nil {
		b.Fatal(err)
	}
	defer db.Close()

	end := time.Date(2026, 6, 1, 12, 0, 0, 0, time.UTC).Unix()
	now := end - days*secondsPerDay
	var index uint64
	apply := func(e storage.Entry) {
		index++
		e.Index, e.Term = index, 1
		e.ClockMs = now * 1000
		outcomes, err := db.Apply(&e)
		if err != nil || len(outcomes) > 0 && outcomes[0].Status != storage.Applied {
			b.Fatalf("Apply at %d = %v, %v", now, outcomes, err)
		}
	}
	tiers := window.StandardTiers()
	apply(storage.Entry{Kind: storage.KindInit, Cluster: &storage.Cluster{
		ID: "0123456789abcdef0123456789abcdef", Precision: diskPrecision, Tiers: tiers, Format: storage.LatestClusterFormat(),
	}})

	random := rand.New(rand.NewPCG(1, 1))
	variantsByStep := map[int64][][]storage.Delta{}
	var series []storage.Delta
	for round := 0; now < end; round++ {
		step := l.stepAtAge(tiers, end-now)
		if variantsByStep[step] == nil {
			variantsByStep[step] = l.drawVariants(b, random, step)
		}
		if round == 0 || now%secondsPerDay == 0 {
			series = l.seriesOfDay(now / secondsPerDay)
		}

		var write storage.Marked
		for i, s := range series {
			d := variantsByStep[step][i%l.kinds][random.IntN(sketchVariants)]
			if d.Count > 0 {
				d.Metric, d.Node = s.Metric, s.Node
				scrapeOffset := int64(i/l.kinds%l.nodes) * l.intervalSeconds / int64(l.nodes)
				d.Start = window.TenSeconds.Floor(now + scrapeOffset)
				write.Deltas = append(write.Deltas, d)
			}
		}
		now += step
		apply(storage.Entry{Kind: storage.KindMarked, Marked: []storage.Marked{write}})

		if round%120 == 0 || now >= end {
			flushUntilIdle(b, db)
		}
	}
}

// flushUntilIdle flushes until no rollup, packing or expiry is left. One flush does only a limited amount of that work.
func flushUntilIdle(b *testing.B, db *storage.DB) {
	for {
		before := db.Stats().Flushes
		if err := db.Flush(b.Context()); err != nil {
			b.Fatal(err)
		}
		if db.Stats().Flushes == before {
			return
		}
	}
}

// stepAtAge returns the time that one sketch covers: the width of the finest tier that still has rows of that age at
// the end. Those rows are the same as if every scrape had been written, at a tenth of the cost.
func (l diskLoad) stepAtAge(tiers window.Tiers, ageSeconds int64) int64 {
	for _, t := range tiers {
		if ageSeconds <= t.KeepFleet {
			return max(int64(t.Width), l.intervalSeconds)
		}
	}
	return secondsPerDay
}

// seriesOfDay returns a delta without values for each series. The kinds of one node are adjacent.
func (l diskLoad) seriesOfDay(day int64) []storage.Delta {
	var series []storage.Delta
	for service := range *diskServices {
		for node := range l.nodes {
			for kind := range l.kinds {
				var d storage.Delta
				d.Metric, d.Node = l.names(service, node, kind, day)
				series = append(series, d)
			}
		}
	}
	return series
}

func (l diskLoad) drawVariants(b *testing.B, r *rand.Rand, seconds int64) [][]storage.Delta {
	variants := make([][]storage.Delta, l.kinds)
	for kind := range variants {
		for range sketchVariants {
			s, err := l.draw(r, kind, seconds)
			if err != nil {
				b.Fatal(err)
			}
			encoded, err := s.AppendBinary(nil)
			if err != nil {
				b.Fatal(err)
			}
			variants[kind] = append(variants[kind], storage.Delta{Sketch: encoded, Count: s.Count()})
		}
	}
	return variants
}

func drawScrape(r *rand.Rand, kind int, seconds int64) (*histogram, trafficModel) {
	t := trafficOf(diskService, 0, kind/len(statusShares), kind%len(statusShares))
	h := new(histogram)
	h.observeRequests(r, t, seconds)
	return h, t
}

func nativeLoad() diskLoad {
	return diskLoad{
		name: "native", intervalSeconds: 15, nodes: 10, kinds: SeriesPerPod,
		names: func(service, node, kind int, day int64) (string, string) {
			route, status := routeNames[kind/len(statusShares)], statusShares[kind%len(statusShares)].code
			return fmt.Sprintf("http_seconds{route=%q,service=%q,status=%q}", route, Service(service), status), podName(service, node, day)
		},
		draw: func(r *rand.Rand, kind int, seconds int64) (*sketch.Sketch, error) {
			h, t := drawScrape(r, kind, seconds)
			native := sketch.Exponential{Scale: nativeSchema, Sum: &h.sum}
			for i, n := range h.bins {
				if n > 0 {
					native.Positive = append(native.Positive, sketch.ExponentialBin{Index: int32(t.firstBinIndex() + i - 1), Count: uint64(n)})
				}
			}
			return native.Sketch(diskPrecision)
		},
	}
}

func classicLoad() diskLoad {
	return diskLoad{
		name: "classic", intervalSeconds: 30, nodes: 5, kinds: SeriesPerPod,
		names: func(service, node, kind int, day int64) (string, string) {
			route, status := routeNames[kind/len(statusShares)], statusShares[kind%len(statusShares)].code
			pod := podName(service, node, day)
			return fmt.Sprintf(`http_seconds{cluster="main",container="server",job=%[1]q,method="GET",namespace=%q,pod=%q,route=%q,service=%[1]q,status=%[5]q}`,
				Service(service), namespaceOf(service), pod, route, status), pod
		},
		draw: func(r *rand.Rand, kind int, seconds int64) (*sketch.Sketch, error) {
			h, _ := drawScrape(r, kind, seconds)
			classic := sketch.Explicit{Edges: classicEdges[:len(classicEdges)-1], Sum: &h.sum}
			for _, n := range h.classicBuckets {
				classic.Counts = append(classic.Counts, uint64(n))
			}
			return classic.Sketch(diskPrecision)
		},
	}
}

// podAsNodeLoad is classicLoad as a member with "--prometheus-node pod" stores it.
func podAsNodeLoad() diskLoad {
	classic := classicLoad()
	load := classic
	load.name = "pod-as-node"
	load.names = func(service, node, kind int, day int64) (string, string) {
		metric, pod := classic.names(service, node, kind, day)
		return strings.Replace(metric, fmt.Sprintf("pod=%q,", pod), "", 1), pod
	}
	return load
}

// ownLoad has five label sets on ten nodes, which keep their names.
func ownLoad(valuesPerBucket int64) diskLoad {
	return diskLoad{
		name: fmt.Sprint("own", valuesPerBucket), intervalSeconds: 10, nodes: 10, kinds: 5,
		names: func(service, node, kind int, _ int64) (string, string) {
			return fmt.Sprintf("latency_ms{route=%q,service=%q}", routeNames[kind], Service(service)), podName(service, node, 0)
		},
		draw: func(r *rand.Rand, _ int, seconds int64) (*sketch.Sketch, error) {
			s := sketch.New(diskPrecision)
			for range valuesPerBucket * seconds / 10 {
				if err := s.Add(math.Exp(3 + r.NormFloat64())); err != nil {
					return nil, err
				}
			}
			return s, nil
		},
	}
}
