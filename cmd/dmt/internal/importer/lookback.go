package importer

import (
	"cmp"
	"context"
	"slices"
	"unicode/utf8"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/importer/source"
	"github.com/distributed-median-tracker/dmt/internal/base/lists"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/internal/telemetry/remotewrite"
	"github.com/distributed-median-tracker/dmt/window"
)

// A stream that begins within a slice may be new, or may return after an outage. Only its previous point
// tells: without it, the values of the outage would be lost, or an old total would count as new.

// lookBackSeconds lists how far the successive searches reach. The last equals the life of a checkpoint.
// Fewer steps read more samples that are not needed.
var lookBackSeconds = [...]int64{2 * 3600, 4 * 3600, 8 * 3600, 16 * 3600, 32 * 3600, 72 * 3600, 7 * 24 * 3600}

const (
	// These bound the size of a request to the source. Smaller numbers need more requests.
	targetsPerSelector  = 50
	selectorsPerRequest = 20
)

// lookBack adds the last earlier samples of the streams that begin within the slice.
func (s *slice) lookBack(ctx context.Context, from Source) error {
	span := window.Span{To: s.span.From - leadInSeconds}
	for step, seconds := range lookBackSeconds {
		span.From = s.span.From - seconds
		visit := func(series source.Series) error {
			st := s.streamOf(series.Labels)
			if st == nil {
				return nil
			}
			chunks, err := s.add(st, series)
			if chunks != nil {
				*chunks = st.keepTail(*chunks, span.To*1000)
			}
			return err
		}

		for selectors := range slices.Chunk(s.selectStreams(step == 0), selectorsPerRequest) {
			if err := readInParts(ctx, from, selectors, span, visit); err != nil {
				return err
			}
		}
		span.To = span.From
	}
	return nil
}

// lookAhead adds the samples that a node has in some spans after the slice.
func (s *slice) lookAhead(ctx context.Context, from Source, node string, spans spanset.Set) error {
	for span := range spanset.Within(spans, window.Span{From: s.span.To + leadOutSeconds, To: window.MaxTime}) {
		selector := selectAll(s.byNode[node], s.matchSeriesNames(), s.isTargetLabel)
		err := readInParts(ctx, from, []source.Selector{selector}, span, func(series source.Series) (err error) {
			if st := s.streamOf(series.Labels); st != nil && st.Node == node {
				_, err = s.add(st, series)
			}
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *slice) isTargetLabel(name string) bool {
	return name == s.identifier.Options.NodeLabel || remotewrite.IsTargetLabel(name)
}

// readInParts reads a span, and halves it for as long as the source times out.
func readInParts(ctx context.Context, from Source, selectors []source.Selector, span window.Span, visit func(source.Series) error) error {
	err := from.Read(ctx, selectors, span, visit)
	if !isSourceTimeout(err) || span.Seconds() <= minSliceSeconds {
		return err
	}

	middle := (span.From + span.To) / 2
	if err := readInParts(ctx, from, selectors, window.Span{From: span.From, To: middle}, visit); err != nil {
		return err
	}
	return readInParts(ctx, from, selectors, window.Span{From: middle, To: span.To}, visit)
}

// selectStreams returns selectors for the streams whose first known point is within the slice.
// If that holds for a whole target, they select all its streams, which a new stream may be a relabelling of.
// They may also select the targets of the streams that have fallen.
func (s *slice) selectStreams(includesFallen bool) (selectors []source.Selector) {
	hasLeadIn := make(map[uint64]bool)
	for _, st := range s.streams {
		if st.firstMs <= s.span.From*1000 {
			hasLeadIn[st.Stream.Sender.ID] = true
		}
	}

	// The previous point may be that of another replica.
	isStreamLabel := func(name string) bool {
		return name != nameLabel && !slices.Contains(s.identifier.Options.ReplicaLabels, name)
	}

	names := s.matchSeriesNames()
	isListed := make(map[uint64]bool)
	var targets []*stream
	for _, st := range s.streams {
		begins := s.span.Contains((st.firstMs - 1) / 1000)
		hasFallen := includesFallen && st.hasFallen

		switch sender := st.Stream.Sender.ID; {
		case !begins && !hasFallen:
		case hasLeadIn[sender] && !hasFallen:
			selectors = append(selectors, selectAll([]*stream{st}, names, isStreamLabel))
		case !isListed[sender]:
			isListed[sender] = true
			targets = append(targets, st)
		}
	}

	for group := range slices.Chunk(targets, targetsPerSelector) {
		selectors = append(selectors, selectAll(group, names, s.isTargetLabel))
	}
	return selectors
}

// selectAll returns a selector that allows the values which some streams have in some labels.
func selectAll(streams []*stream, names *labels.Matcher, usesLabel func(string) bool) source.Selector {
	selector := source.Selector{names}
	streams[0].labels.Range(func(l labels.Label) {
		values := lists.Map(streams, func(st *stream) string { return st.labels.Get(l.Name) })
		if usesLabel(l.Name) && !slices.ContainsFunc(values, func(v string) bool { return !utf8.ValidString(v) }) {
			slices.Sort(values)
			selector = append(selector, matchAny(l.Name, slices.Compact(values)...))
		}
	})
	return selector
}

// keepTail drops those of the chunks up to untilMs that no lead-in needs.
func (st *stream) keepTail(chunks []source.Chunk, untilMs int64) []source.Chunk {
	slices.SortStableFunc(chunks, func(a, b source.Chunk) int { return cmp.Compare(a.MaxMs, b.MaxMs) })
	chunks = slices.CompactFunc(chunks, func(a, b source.Chunk) bool { return a.MinMs == b.MinMs && a.MaxMs == b.MaxMs })

	older, _ := slices.BinarySearchFunc(chunks, untilMs+1, func(c source.Chunk, t int64) int { return cmp.Compare(c.MaxMs, t) })
	needed := leadInPoints
	if st.hasFallen {
		needed *= leadInPoints
	}
	dropped := older
	for ; dropped > 0 && needed > 0; dropped-- {
		needed -= chunks[dropped-1].Data.NumSamples()
	}
	if dropped == 0 {
		return chunks
	}
	st.wholeMs = max(st.wholeMs, chunks[dropped-1].MaxMs+1)
	return slices.Clone(chunks[dropped:])
}
