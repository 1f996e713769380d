package fleet

import (
	"fmt"
	"hash/crc32"
	"math"
	"strconv"
)

const (
	// shardCount is the number of queues over which the series of a classic histogram are spread.
	shardCount = 4

	namespaceCount = 4

	// staleMarker is the NaN by which Prometheus ends a series.
	staleMarker = 0x7ff0000000000002
)

// classicEdges are the default buckets of Prometheus' client libraries.
var classicEdges = [...]float64{0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, math.Inf(1)}

func namespaceOf(service int) string { return fmt.Sprint("ns-", service%namespaceCount) }

// addClassicScrape encodes all histograms of the pod at position i as classic histograms, with the labels
// that Prometheus gives a Kubernetes target. If the pod has ended, it encodes stale markers.
func (f *Fleet) addClassicScrape(i int, unixMs int64, hasEnded bool) {
	p, service := f.pods[i], i/f.config.Pods
	serial := p.replacementCount*int64(len(f.pods)) + int64(i)
	address := fmt.Sprintf("10.%d.%d.%d:8080", byte(serial>>16), byte(serial>>8), byte(serial))
	var labels []byte
	for k := range p.series {
		h, route, method := &p.series[k], k/len(statusShares), "GET"
		if route%3 == 1 {
			method = "POST"
		}
		// Remote write requires labels in the order of their names.
		beforeEdge := appendLabels(nil, "cluster", "main", "container", "server", "instance", address, "job", Service(service))
		afterEdge := appendLabels(nil, "method", method, "namespace", namespaceOf(service), "pod", p.name,
			"route", routeNames[route], "service", Service(service), "status", statusShares[k%len(statusShares)].code)
		add := func(suffix string, value float64, edgeLabel ...string) {
			labels = append(appendLabels(labels[:0], "__name__", f.config.Name+suffix), beforeEdge...)
			labels = append(appendLabels(labels, edgeLabel...), afterEdge...)
			if hasEnded {
				value = math.Float64frombits(staleMarker)
			}
			f.shards[crc32.ChecksumIEEE(labels)%shardCount].addSample(labels, value, unixMs)
		}
		var cumulative float64
		for b, edge := range classicEdges {
			cumulative += float64(h.classicBuckets[b])
			add("_bucket", cumulative, "le", strconv.FormatFloat(edge, 'g', -1, 64))
		}
		add("_sum", h.sum)
		add("_count", cumulative)
	}
}
