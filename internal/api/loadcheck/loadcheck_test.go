package loadcheck

import (
	"errors"
	"math"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/overlap"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

func validRequest() *dmtv1.CompareLoadRequest {
	values := new(sketch.Sketch)
	values.AddInt(7)
	bucket := BucketToProto("a", overlap.Bucket{Span: window.Span{From: 10, To: 20}, Sketch: values})
	return &dmtv1.CompareLoadRequest{Name: "m", From: 10, To: 20, Nodes: []string{"a"}, Added: []*dmtv1.BucketSketch{bucket}}
}

func readOneBucket(_ window.Query, yield func(*dmtv1.BucketSketch) error) error {
	return yield(validRequest().GetAdded()[0])
}

func TestAnswer_RejectsInvalidRequests(t *testing.T) {
	if res, err := Answer(validRequest(), readOneBucket); err != nil || res.GetCopies() != 1 {
		t.Fatalf("Answer = %v, %v, want one copy", res, err)
	}

	f := func(field string, change func(*dmtv1.CompareLoadRequest)) {
		t.Helper()
		req := validRequest()
		change(req)
		_, err := Answer(req, readOneBucket)
		if in, ok := errors.AsType[*window.InputError](err); !ok || in.Field != field {
			t.Errorf("Answer = %v, want an error for the field %s", err, field)
		}
	}
	f("name", func(r *dmtv1.CompareLoadRequest) { r.Name = "" })
	f("name", func(r *dmtv1.CompareLoadRequest) { r.Name = `m{a="b"}` })
	f("to", func(r *dmtv1.CompareLoadRequest) { r.To = r.GetFrom() })
	f("nodes", func(r *dmtv1.CompareLoadRequest) { r.Nodes = []string{"a", "a"} })
	f("added", func(r *dmtv1.CompareLoadRequest) { r.Nodes = []string{"b"} })
	f("added[0]", func(r *dmtv1.CompareLoadRequest) { r.Added[0].WidthS = 0 })
	f("added[0].sketch", func(r *dmtv1.CompareLoadRequest) { r.Added[0].Sketch = nil })

	wide := new(sketch.Sketch)
	for i := range 1000 {
		_ = wide.Add(math.Pow(1.01, float64(i)))
	}
	large := BucketToProto("a", overlap.Bucket{Span: window.Span{From: 10, To: 20}, Sketch: wide})
	f("known", func(r *dmtv1.CompareLoadRequest) {
		r.Known = slices.Repeat([]*dmtv1.BucketSketch{large}, maxRequestBins/1000+1)
	})
}

func TestAnswer_LeavesOutTheTimeBetweenStoredEnds(t *testing.T) {
	req := &dmtv1.CompareLoadRequest{Name: "m", From: 0, To: 1000, Nodes: []string{"a"}}
	res, err := Answer(req, func(_ window.Query, yield func(*dmtv1.BucketSketch) error) error {
		return errors.Join(
			yield(&dmtv1.BucketSketch{Node: "a", Start: 10, WidthS: 10}),
			yield(&dmtv1.BucketSketch{Node: "a", Start: 990, WidthS: 10}))
	})

	want := &dmtv1.CompareLoadResponse{Stored: []*dmtv1.NodeSpan{{Node: "a", From: 10, To: 20}, {Node: "a", From: 990, To: 1000}}}
	if err != nil || !proto.Equal(res, want) {
		t.Errorf("Answer = %v, %v, want %v", res, err, want)
	}
}

func FuzzAnswer(f *testing.F) {
	seed, _ := proto.Marshal(validRequest())
	f.Add(seed)
	f.Fuzz(func(t *testing.T, b []byte) {
		req := new(dmtv1.CompareLoadRequest)
		if proto.Unmarshal(b, req) != nil {
			return
		}
		if _, err := Answer(req, readOneBucket); err != nil && !errors.As(err, new(*window.InputError)) {
			t.Errorf("Answer(%v) = %v, want nil or an InputError", req, err)
		}
	})
}

// The stored metrics of the three scopes may come in any order. Each scope must include the narrower ones, and no other.
func TestAnswer_ComparesEachScopeWithItsOwnValues(t *testing.T) {
	const own, compatible, other = `m{a="1"}`, `m{a="1",b="2"}`, `m{a="2"}`
	req := validRequest()
	req.MetricHashes, req.LabelHashes = []uint64{HashMetric(own)}, HashLabels(map[string]bool{own: true})

	for _, metrics := range [][]string{
		{own, compatible, other}, {own, other, compatible}, {compatible, own, other},
		{compatible, other, own}, {other, own, compatible}, {other, compatible, own},
	} {
		c, err := newComparison(req)
		for _, metric := range metrics {
			b := validRequest().GetAdded()[0]
			values := new(sketch.Sketch)
			values.AddInt(map[string]int64{own: 1, compatible: 2, other: 3}[metric])
			b.Metric, b.Sketch = metric, BucketToProto("a", overlap.Bucket{Sketch: values}).GetSketch()
			err = errors.Join(err, c.addStored(b))
		}
		if err != nil {
			t.Fatal(err)
		}

		for s, nodes := range c.nodesByScope {
			if _, bins := nodes[0].Clone(); bins != s+1 {
				t.Errorf("after %q, scope %d has %d distinct values, want %d", metrics, s, bins, s+1)
			}
		}
	}
}
