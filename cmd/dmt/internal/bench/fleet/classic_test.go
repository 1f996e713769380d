package fleet

import (
	"bytes"
	"math"
	"slices"
	"testing"

	"github.com/klauspost/compress/snappy"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/distributed-median-tracker/dmt/internal/testing/testenv"
)

// submessages returns the occurrences of a field in a message that has only length-delimited fields.
func submessages(b []byte, field protowire.Number) (list [][]byte) {
	for len(b) > 0 {
		number, _, n := protowire.ConsumeTag(b)
		value, m := protowire.ConsumeBytes(b[n:])
		b = b[n+m:]
		if number == field {
			list = append(list, value)
		}
	}
	return list
}

func TestFleet_SendsClassicHistogramsOverShards(t *testing.T) {
	testenv.Long(t)
	c := Config{Name: "m", Series: 2 * SeriesPerPod, Pods: 2, IntervalSeconds: 15, LifetimeSeconds: 120, Classic: true}
	f, previous := New(c), make(map[[3]string]float64)
	var got Totals
	var ended int
	for at := int64(0); at < c.LifetimeSeconds; at += c.IntervalSeconds {
		requests := f.Scrape(at, at+c.IntervalSeconds)
		if len(requests) != shardCount {
			t.Fatalf("%d requests, want one for each shard", len(requests))
		}
		for _, request := range requests {
			body, err := snappy.Decode(nil, request)
			if err != nil {
				t.Fatal(err)
			}
			for _, series := range submessages(body, 1) {
				var names []string
				labels := make(map[string]string)
				for _, l := range submessages(series, 1) {
					name := string(submessages(l, 1)[0])
					names, labels[name] = append(names, name), string(submessages(l, 2)[0])
				}
				bits, _ := protowire.ConsumeFixed64(submessages(series, 2)[0][1:])
				id := [3]string{labels["pod"], labels["route"], labels["status"]}
				switch {
				case !slices.IsSorted(names):
					t.Fatalf("labels %v are not sorted", names)
				case labels["le"] != "+Inf":
				case bits == staleMarker:
					ended++
				default:
					if before, ok := previous[id]; ok {
						got.Values += uint64(math.Float64frombits(bits) - before)
					}
					previous[id] = math.Float64frombits(bits)
					got.Points++
				}
			}
		}
	}
	if got != f.Totals() || ended != c.Series {
		t.Errorf("sent %+v and ended %d histograms, want %+v and %d", got, ended, f.Totals(), c.Series)
	}
}

func TestFleet_ShardsAdvanceTogether(t *testing.T) {
	testenv.Long(t)
	f := New(Config{Name: "m", Series: 100 * SeriesPerPod, Pods: 5, IntervalSeconds: 15, LifetimeSeconds: secondsPerDay, Classic: true})
	firstRequestByPod := make(map[string]int)
	for i, request := range f.Scrape(0, 15) {
		body, err := snappy.Decode(nil, request)
		if err != nil {
			t.Fatal(err)
		}

		for _, p := range f.pods {
			if !bytes.Contains(body, []byte(p.name)) {
				continue
			}
			if first, ok := firstRequestByPod[p.name]; !ok {
				firstRequestByPod[p.name] = i
			} else if i-first > 3*shardCount {
				t.Fatalf("one scrape of %s is in the requests %d and %d, want them at most three turns apart", p.name, first, i)
			}
		}
	}
	if len(firstRequestByPod) != len(f.pods) {
		t.Errorf("the requests have %d pods, want %d", len(firstRequestByPod), len(f.pods))
	}
}
