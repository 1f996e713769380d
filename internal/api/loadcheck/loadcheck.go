// Package loadcheck answers the RPC CompareLoad from any source of stored sketches. Package overlap has the rule.
package loadcheck

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/query/overlap"
	"github.com/distributed-median-tracker/dmt/window"
	"github.com/distributed-median-tracker/dmt/window/sketch"
)

// MaxNodes limits the nodes of a request to those of one query.
const MaxNodes = window.MaxGlobs

// These bound the memory of a request, by the bins of its sketches and of the stored ones that they meet. A bin takes
// up to 50 bytes. With lower limits, ordinary loads into dense data would be refused.
const (
	maxRequestBins = 1 << 19
	maxStoredBins  = 1 << 24
)

// Source passes the stored sketches that q selects to yield, including the quarantined ones. It stops at the first
// error of yield, and returns it. To have no sketches is no error.
type Source func(q window.Query, yield func(*dmtv1.BucketSketch) error) error

// Answer returns the response to a request. An invalid request gives a *window.InputError.
func Answer(req *dmtv1.CompareLoadRequest, read Source) (*dmtv1.CompareLoadResponse, error) {
	q, err := parseQuery(req)
	if err != nil {
		return nil, err
	}
	if len(req.GetNodes()) == 0 {
		errFound := errors.New("found a value")
		err := read(q, func(*dmtv1.BucketSketch) error { return errFound })
		if errors.Is(err, errFound) {
			return &dmtv1.CompareLoadResponse{MayHaveValues: true}, nil
		}
		return new(dmtv1.CompareLoadResponse), err
	}

	c, err := newComparison(req)
	if err != nil {
		return nil, err
	}
	if err := read(q, c.addStored); err != nil {
		return nil, err
	}

	res := new(dmtv1.CompareLoadResponse)
	setResult(res, c.result())

	scope := ownScope
	if len(c.ownMetrics) == 0 {
		scope = fullScope
	}
	res.MayHaveAdded, res.HasAllAdded = overlap.FindAdded(c.nodesByScope[scope])

	for i, halves := range c.storedSpans {
		for _, span := range halves {
			if !span.IsAll() {
				res.Stored = append(res.Stored, placeToProto(overlap.Place{Node: req.GetNodes()[i], Span: span}))
			}
		}
	}
	return res, nil
}

func parseQuery(req *dmtv1.CompareLoadRequest) (q window.Query, _ error) {
	metric, err := window.ParseMetric(req.GetName())
	switch {
	case err != nil:
		return q, window.InField(err, "name")
	case metric.Name() != req.GetName():
		return q, invalid("name", "must have no labels")
	case req.GetFrom() >= req.GetTo():
		return q, invalid("to", "must be after from")
	case len(req.GetNodes()) > MaxNodes:
		return q, invalid("nodes", fmt.Sprintf("at most %d are accepted", MaxNodes))
	}

	span := window.Span{From: req.GetFrom(), To: req.GetTo()}
	return window.Query{Metric: metric, Span: span, Nodes: req.GetNodes(), NodeSyntax: window.LiteralNodes}, nil
}

// comparison holds the state of one request. Its lists are in the order of the request's nodes.
type comparison struct {
	indexByNode map[string]int
	hasValues   bool     // the request has added values
	ownMetrics  []uint64 // sorted hashes
	ownLabels   LabelHashes

	// Each scope is compared on its own, because further label sets can hide a repeat. It shares the nodes of the
	// previous scope until it has a stored metric of its own.
	nodesByScope [scopeCount][]*overlap.Node
	hasScope     [scopeCount]bool // a stored metric has this as its narrowest scope

	// An overlap often lies at both ends of a file. With a span for each half, the caller can skip the rows between.
	middle      int64
	storedSpans [][2]window.Span
	storedBins  int

	decoded    sketch.Sketch
	lastMetric string
	lastScope  scope
}

// scope is a set of label sets. Each includes the previous one.
type scope int

const (
	ownScope        scope = iota // those of the request
	compatibleScope              // those that may be the same series with more or fewer labels
	fullScope
	scopeCount
)

func newComparison(req *dmtv1.CompareLoadRequest) (*comparison, error) {
	added, err := parseBuckets("added", req.GetAdded())
	if err != nil {
		return nil, err
	}
	known, err := parseBuckets("known", req.GetKnown())
	if err != nil {
		return nil, err
	}

	c := &comparison{
		indexByNode: make(map[string]int), hasValues: len(added) > 0,
		ownMetrics:  slices.Sorted(slices.Values(req.GetMetricHashes())),
		ownLabels:   slices.Sorted(slices.Values(req.GetLabelHashes())),
		middle:      req.GetFrom()/2 + req.GetTo()/2,
		storedSpans: make([][2]window.Span, len(req.GetNodes())),
	}
	for i, name := range req.GetNodes() {
		if _, ok := c.indexByNode[name]; ok {
			return nil, invalid("nodes", fmt.Sprintf("%.80q is listed twice", name))
		}
		c.indexByNode[name] = i
		node := overlap.NewNode(name, added[name], known[name])
		for s := range scopeCount {
			c.nodesByScope[s] = append(c.nodesByScope[s], node)
		}
		delete(added, name)
	}
	if len(added) > 0 {
		return nil, invalid("added", "has a node that nodes does not list")
	}
	return c, nil
}

func (c *comparison) addStored(b *dmtv1.BucketSketch) error {
	i, ok := c.indexByNode[b.GetNode()]
	if !ok {
		return nil
	}
	half := &c.storedSpans[i][0]
	if b.GetStart() >= c.middle {
		half = &c.storedSpans[i][1]
	}
	*half = overlap.Hull(*half, spanOf(b))
	if !c.hasValues {
		return nil
	}

	if err := c.decoded.UnmarshalBinary(b.GetSketch()); err != nil {
		return fmt.Errorf("decode a stored sketch of node %s at %s: %w", b.GetNode(), window.FormatTime(b.GetStart()), err)
	}
	if b.GetMetric() != c.lastMetric || c.lastMetric == "" { // sources sort by metric
		c.lastMetric = b.GetMetric()
		c.lastScope = c.scopeOf(c.lastMetric)
		c.beginScope(c.lastScope)
	}

	for s := c.lastScope; s < scopeCount; s++ {
		if c.hasScope[s] {
			c.storedBins += c.nodesByScope[s][i].AddStored(overlap.Bucket{Span: spanOf(b), Sketch: &c.decoded})
		}
	}
	if c.storedBins > maxStoredBins {
		return invalid("added", "meets too many stored values for one comparison: load a shorter time")
	}
	return nil
}

// beginScope gives a scope its own nodes, unless it has them.
func (c *comparison) beginScope(s scope) {
	if c.hasScope[s] {
		return
	}
	c.hasScope[s] = true

	nodes := make([]*overlap.Node, len(c.nodesByScope[s]))
	for i, shared := range c.nodesByScope[s] {
		var bins int
		nodes[i], bins = shared.Clone()
		c.storedBins += bins
	}

	c.nodesByScope[s] = nodes
	for wider := s + 1; wider < scopeCount && !c.hasScope[wider]; wider++ {
		c.nodesByScope[wider] = nodes
	}
}

// scopeOf returns the narrowest scope of a stored metric.
func (c *comparison) scopeOf(metric string) scope {
	if _, ok := slices.BinarySearch(c.ownMetrics, HashMetric(metric)); ok {
		return ownScope
	}
	if c.ownLabels.ConflictsWith(metric) {
		return fullScope
	}
	return compatibleScope
}

// result returns that of the most suspect scope, or else of the widest.
func (c *comparison) result() (worst overlap.Result) {
	worstVerdict := overlap.Distinct
	for s, nodes := range c.nodesByScope {
		if !c.hasScope[s] {
			continue
		}

		r := overlap.Compare(nodes)
		if scope(s) == fullScope {
			r.KeepStrongEvidence()
		}
		if verdict, _ := r.Verdict(); verdict >= worstVerdict {
			worst, worstVerdict = r, verdict
		}
	}
	return worst
}

// HashMetric returns an element of metric_hashes for the canonical text of a metric.
func HashMetric(metric string) uint64 { return api.HashSeries(window.Metric(metric), "") }

func parseBuckets(field string, list []*dmtv1.BucketSketch) (map[string][]overlap.Bucket, error) {
	bucketsByNode := make(map[string][]overlap.Bucket)
	bins := 0
	for i, b := range list {
		values := new(sketch.Sketch)
		err := values.UnmarshalBinary(b.GetSketch())
		if err != nil || values.Empty() || values.Count() > sketch.MaxCount {
			return nil, invalid(fmt.Sprintf("%s[%d].sketch", field, i), "is corrupt, empty or too large")
		}
		if b.GetWidthS() == 0 || b.GetStart() >= window.MaxTime {
			return nil, invalid(fmt.Sprintf("%s[%d]", field, i), "needs a valid start and a width")
		}
		bins += values.NumBins()
		if bins > maxRequestBins {
			return nil, invalid(field, fmt.Sprintf("has more than %d bins", maxRequestBins))
		}

		bucketsByNode[b.GetNode()] = append(bucketsByNode[b.GetNode()], overlap.Bucket{Span: spanOf(b), Sketch: values})
	}
	return bucketsByNode, nil
}

func invalid(field, message string) error {
	return &window.InputError{Field: field, Reason: window.ReasonRange, Message: message}
}

func spanOf(b *dmtv1.BucketSketch) window.Span {
	return window.Span{From: b.GetStart(), To: b.GetStart() + int64(b.GetWidthS())}
}

// BucketToProto returns an element for the lists of a request.
func BucketToProto(node string, b overlap.Bucket) *dmtv1.BucketSketch {
	encoded, _ := b.Sketch.AppendBinary(nil) // AppendBinary never fails
	return &dmtv1.BucketSketch{Node: node, Start: b.Span.From, WidthS: uint32(b.Span.Seconds()), Sketch: encoded}
}

// Merge adds the response of another cluster to res.
func Merge(res, other *dmtv1.CompareLoadResponse) {
	res.MayHaveValues = res.GetMayHaveValues() || other.GetMayHaveValues()
	res.Stored = append(res.Stored, other.GetStored()...)

	result := ResultOf(res)
	result.Merge(ResultOf(other))
	setResult(res, result)
}

// ResultOf returns the comparison of a response.
func ResultOf(res *dmtv1.CompareLoadResponse) overlap.Result {
	return overlap.Result{
		Shared: res.GetShared(), Mismatched: res.GetMismatched(), Copies: res.GetCopies(),
		Bits: float64(res.GetBits()), Run: PlaceOf(res.GetRun()),
		Likeness: float64(res.GetLikeness()), Equal: PlaceOf(res.GetEqual()), Seam: PlaceOf(res.GetSeam()),
	}
}

func setResult(res *dmtv1.CompareLoadResponse, r overlap.Result) {
	res.Shared = r.Shared
	res.Mismatched = r.Mismatched
	res.Copies = r.Copies

	// The fraction would reveal more of the stored values than the verdict needs.
	res.Bits = uint32(min(r.Bits, math.MaxUint8))
	res.Run = placeToProto(r.Run)
	res.Likeness = int32(max(math.MinInt8, min(r.Likeness, math.MaxInt8)))
	res.Equal = placeToProto(r.Equal)
	res.Seam = placeToProto(r.Seam)
}

// PlaceOf converts a NodeSpan.
func PlaceOf(s *dmtv1.NodeSpan) overlap.Place {
	return overlap.Place{Node: s.GetNode(), Span: window.Span{From: s.GetFrom(), To: s.GetTo()}}
}

func placeToProto(p overlap.Place) *dmtv1.NodeSpan {
	if p.Node == "" {
		return nil
	}
	return &dmtv1.NodeSpan{Node: p.Node, From: p.Span.From, To: p.Span.To}
}
