package importer

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/api"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/outcome"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/assembly"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

const (
	// A slice is read with this much time before and after it. With less, more series need a look back, and
	// fewer held steps get their next point. More time is read twice.
	leadInSeconds  = 600
	leadOutSeconds = 300

	// These estimate the memory of a slice.
	streamOverheadBytes = 500
	columnOverheadBytes = 120
	chunkOverheadBytes  = 80
	decodedFloatBytes   = 16
	decodedNativeBytes  = 250
)

// errFull ends a response that has brought enough.
var errFull = errors.New("the response is too large")

// slice holds the compressed samples of one name in and around a span of time.
type slice struct {
	*histogramName
	span       window.Span
	identifier remotewrite.Identifier
	doubt      window.Span   // other series may have the values of this time
	halfStored chan struct{} // closed once half of the nodes are released

	streams     []*stream
	byLabels    map[streamKey]*stream
	byNode      map[string][]*stream
	keyBuffer   []byte
	storedBytes int

	// The samples of one node are decoded together.
	decodedBytesByNode map[string]int
	maxDecodedBytes    int
}

// stream holds the series of one histogram, as one replica has scraped it.
type stream struct {
	remotewrite.Identified
	labels labels.Labels // with the name of the histogram
	hash   uint64        // of its metric and node

	native  []source.Chunk
	classic []column
	// otherBuckets holds the series that are named like buckets, but are ignored for otherReason.
	otherBuckets []source.Chunk
	otherReason  *outcome.Reason

	firstMs int64 // time of the first bucket or native histogram that is no stale marker, or math.MaxInt64
	wholeMs int64 // earlier scrapes lack samples that were dropped to save memory

	// hasFallen is true if the count falls, or returns after an end. The rules learn nothing in the midst of a
	// crash loop or a conflict, so such a stream needs a long lead-in.
	hasFallen bool

	unthinned spanset.Set // all scrapes of this time are kept
	layouts   []*dmtv1.ImportLayout
	examined  *dmtv1.ImportSeries // shared by the streams of a series; nil if its runs are unknown
}

// totals returns the chunks that have the total of each scrape.
func (st *stream) totals() []source.Chunk {
	chunks := slices.Clip(st.native)
	for _, c := range st.classic {
		if c.part == assembly.Bucket && math.IsInf(c.edge, 1) {
			chunks = append(chunks, c.chunks...)
		}
	}
	return chunks
}

// column is one series of a classic histogram.
type column struct {
	part   assembly.Part
	edge   float64
	le     string // an edge may be spelled in several ways
	chunks []source.Chunk
}

func newSlice(name *histogramName, span window.Span, options remotewrite.Options) *slice {
	return &slice{
		histogramName: name, span: span, identifier: remotewrite.Identifier{Options: options}, halfStored: make(chan struct{}),
		byLabels: make(map[streamKey]*stream), byNode: make(map[string][]*stream), decodedBytesByNode: make(map[string]int),
	}
}

func (s *slice) sizeBytes() int { return s.storedBytes + s.maxDecodedBytes }

func (s *slice) matchSeriesNames() *labels.Matcher {
	return matchAny(nameLabel, remotewrite.SeriesNamesOf(s.name)...)
}

// read fills the slice. It returns errFull if that takes more than limitBytes.
func (s *slice) read(ctx context.Context, from Source, limitBytes int) error {
	var selectors []source.Selector
	for _, selector := range s.selectors {
		selectors = append(selectors, append(source.Selector{s.matchSeriesNames()}, selector.others...))
	}

	span := window.Span{From: s.span.From - leadInSeconds, To: s.span.To + leadOutSeconds}
	visit := func(series source.Series) error {
		st := s.streamOf(series.Labels)
		if st == nil {
			return nil
		}
		if _, err := s.add(st, series); err != nil {
			return err
		}

		s.account(st, series)
		if s.sizeBytes() > limitBytes {
			return errFull
		}
		return nil
	}
	if limitBytes == math.MaxInt { // the slice cannot be shortened
		return readInParts(ctx, from, selectors, span, visit)
	}
	return from.Read(ctx, selectors, span, visit)
}

// streamOf returns the stream of a series, which it adds if necessary. It returns nil unless the series is selected.
func (s *slice) streamOf(series labels.Labels) *stream {
	key := s.keyOf(series)
	if st := s.byLabels[key]; st != nil {
		return st
	}
	if !slices.ContainsFunc(s.selectors, func(x *Selector) bool { return x.others.Matches(series) }) {
		return nil
	}

	st := &stream{firstMs: math.MaxInt64}
	st.labels = labels.NewBuilder(series).Del(edgeLabel, "vmrange").Set(nameLabel, s.name).Labels()
	list := make([]window.Label, 0, st.labels.Len())
	st.labels.Range(func(l labels.Label) { list = append(list, window.Label(l)) })
	st.Identified = s.identifier.Identify(list)
	st.hash = api.HashSeries(st.Metric, st.Node)
	if s.isGauge {
		st.IgnoredClassic = &assembly.ReasonGauge
	}

	s.byLabels[key] = st
	s.streams = append(s.streams, st)
	s.byNode[st.Node] = append(s.byNode[st.Node], st)
	s.storedBytes += streamOverheadBytes + 3*int(st.labels.ByteSize())
	return st
}

// streamKey is a hash of the labels that the series of a stream share. It saves a copy of those labels.
type streamKey [sha256.Size]byte

func (s *slice) keyOf(series labels.Labels) streamKey {
	s.keyBuffer = series.BytesWithoutLabels(s.keyBuffer, nameLabel, edgeLabel, "vmrange")
	return sha256.Sum256(s.keyBuffer)
}

// releaseNode frees the streams of a node. The other streams then remain only in byNode and byLabels.
func (s *slice) releaseNode(node string) {
	for _, st := range s.byNode[node] {
		delete(s.byLabels, s.keyOf(st.labels))
	}
	delete(s.byNode, node)
	s.streams = nil
}

// add appends the chunks of a series to a list of its stream, and returns that list, or nil.
func (s *slice) add(st *stream, series source.Series) (chunks *[]source.Chunk, _ error) {
	name, le := series.Labels.Get(nameLabel), series.Labels.Get(edgeLabel)
	part, isClassic := remotewrite.ClassicPartOf(s.name, name, le)
	switch {
	case isClassic && part.Part == assembly.GaugeMark:
		st.IgnoredClassic = cmp.Or(st.IgnoredClassic, &assembly.ReasonGauge)
		return nil, nil
	case isClassic:
		chunks = &st.columnOf(part, le).chunks
	case name == s.name && le == "":
		chunks = &st.native
	case name == s.name+"_bucket":
		chunks = &st.otherBuckets
		st.otherReason = remotewrite.ReasonForOtherBucket(series.Labels.Has("vmrange"))
	default:
		return nil, nil
	}
	*chunks = append(*chunks, series.Chunks...)

	isBucket := isClassic && part.Part == assembly.Bucket
	if !isBucket && name != s.name {
		return chunks, nil
	}
	return chunks, st.survey(series.Chunks, isBucket, !isBucket || math.IsInf(part.Edge, 1))
}

// survey updates firstMs from the chunks of a bucket or native histogram, and hasFallen if they have the total.
func (st *stream) survey(chunks []source.Chunk, isBucket, isTotal bool) error {
	var previous float64
	for _, c := range chunks {
		if !isTotal && c.MinMs >= st.firstMs {
			continue
		}

		err := c.Each(func(v source.Sample) bool {
			if v.IsStale() {
				previous = math.Inf(1)
			} else if isBucket || v.IsHistogram() {
				st.firstMs = min(st.firstMs, v.AtMs)
				st.hasFallen = st.hasFallen || v.Value < previous
				previous = v.Value
			}
			return isTotal || v.IsStale()
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (st *stream) columnOf(part assembly.Sample, le string) *column {
	i := slices.IndexFunc(st.classic, func(c column) bool { return c.part == part.Part && c.le == le })
	if i < 0 {
		i = len(st.classic)
		st.classic = append(st.classic, column{part: part.Part, edge: part.Edge, le: strings.Clone(le)})
	}
	return &st.classic[i]
}

func (s *slice) account(st *stream, series source.Series) {
	sampleBytes := decodedFloatBytes
	if series.Labels.Get(nameLabel) == s.name {
		sampleBytes = decodedNativeBytes
	}

	s.storedBytes += columnOverheadBytes
	decoded := s.decodedBytesByNode[st.Node]
	for _, c := range series.Chunks {
		s.storedBytes += chunkOverheadBytes + cap(c.Data.Bytes())
		decoded += sampleBytes * c.Data.NumSamples()
	}
	s.decodedBytesByNode[st.Node] = decoded
	s.maxDecodedBytes = max(s.maxDecodedBytes, decoded)
}
