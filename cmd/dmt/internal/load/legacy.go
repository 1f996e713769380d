package load

import (
	"context"
	"fmt"
	stdhash "hash"
	"slices"
	"strings"

	"github.com/distributed-median-tracker/dmt/cmd/dmt/internal/cli"
	"github.com/distributed-median-tracker/dmt/internal/api/clienthook"
	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/internal/base/spanset"
	"github.com/distributed-median-tracker/dmt/window"
)

// 0.11.0 recorded its loads as producers, which the cluster remembers for a week. With H(n) for the contentID of the first n
// rows, a load that ended at row n sent its values under one of these IDs:
//
//	H(n)                        it began at row 1
//	deriveID("rest", H(n))      it began after the previous load
//	deriveID("cut", H(n-1))     replaces the first if row n had no newline
//	deriveID("cut rest", H(n-1))    likewise for the second
//
// It also registered markers, which are producers without values:
//
//	deriveID("done", H(n))      rows 1 to n have been sent
//	deriveID("block", H(n))     a load ends within legacyBlockRows after row n, which is a multiple of that
//	deriveID("rejected", ID)    the cluster has rejected values of that load or done marker
//	deriveID("rejected bit I", ID)    bit I of their number is set, if there is deriveID("counted", ID) too
//	deriveID("reloaded", ID)    it has accepted them since
const (
	legacyBlockRows   = 800
	legacyChunkValues = 20_000

	// maxSettledIDs bounds the IDs of one request. They take just over a second at 64 kbit/s.
	maxSettledIDs = 512
)

// legacyLoad is a load of 0.11.0.
type legacyLoad struct {
	id         contentID
	end        int
	beginsFile bool // it began at row 1, or is done
	isDone     bool

	line       int
	content    contentID
	cutContent []byte
}

// fetchMarkers returns those of some producers that the cluster knows.
func (l *loader) fetchMarkers(ctx context.Context, ids []contentID) (map[contentID]bool, error) {
	known := make(map[contentID]bool)
	for chunk := range slices.Chunk(ids, maxSettledIDs) {
		ctx, cancel := context.WithTimeout(ctx, l.args.Timeout)
		settled, err := clienthook.Of(l.client).Settled(ctx, chunk)
		cancel()
		if err != nil {
			return nil, err
		}
		for _, p := range settled.GetProducers() {
			known[contentID(p.GetProducer())] = true
		}
	}
	return known, nil
}

// findLegacyLoads returns the last load that accounts for the start of a file, and the later ones.
func (l *loader) findLegacyLoads(ctx context.Context, f *loadFile) (found []legacyLoad, _ error) {
	// Each block begins with a copy of the hash, so that the blocks can be searched from the last.
	hash := newContentHash(&f.rowNames, f.metric)
	var starts []*contentHash
	var hints []contentID
	err := f.rows.each(ctx, 0, f.rowCount, func(r *row) error {
		if r.number%legacyBlockRows == 1 {
			hints = append(hints, deriveID("block", hash.id()))
			state, _ := hash.hash.(stdhash.Cloner).Clone() // SHA-256 supports it
			starts = append(starts, &contentHash{names: hash.names, hash: state})
		}
		hash.add(r)
		return nil
	})
	if err != nil {
		return nil, err
	}
	isHinted, err := l.fetchMarkers(ctx, hints)
	if err != nil {
		return nil, err
	}

	for block, hash := range slices.Backward(starts) {
		if block > 0 && !isHinted[hints[block]] {
			continue
		}

		var candidates [][]legacyLoad // for each row, in the order of preference
		var ids []contentID
		err := f.rows.each(ctx, block*legacyBlockRows, (block+1)*legacyBlockRows, func(r *row) error {
			before := hash.id()
			hash.add(r)
			content := hash.id()
			loads := []legacyLoad{
				{id: deriveID("done", content), beginsFile: true, isDone: true},
				{id: content, beginsFile: true},
				{id: deriveID("cut", before), beginsFile: true, cutContent: before[:]},
				{id: deriveID("rest", content)},
				{id: deriveID("cut rest", before), cutContent: before[:]},
			}
			for i := range loads {
				loads[i].end, loads[i].line, loads[i].content = r.number, r.line, content
				ids = append(ids, loads[i].id)
			}
			candidates = append(candidates, loads)
			return nil
		})
		if err != nil {
			return nil, err
		}
		known, err := l.fetchMarkers(ctx, ids)
		if err != nil {
			return nil, err
		}

		for _, loads := range slices.Backward(candidates) {
			if i := slices.IndexFunc(loads, func(load legacyLoad) bool { return known[load.id] }); i >= 0 {
				found = slices.Insert(found, 0, loads[i])
				if loads[i].beginsFile {
					return found, nil
				}
			}
		}
	}
	return nil, nil
}

// mayHaveLegacyLoad reports whether a new file meets values that no record explains, or may have met them until a delete.
// Any other file is spared the search, which sends thousands of IDs.
func (p *plan) mayHaveLegacyLoad(ctx context.Context) (bool, error) {
	f := p.file
	meetsOthers := func(n nodePlan) bool { return slices.ContainsFunc(n.covers, (*cover).GetIsOther) }

	switch {
	case p.own != nil || p.client == nil:
		return false, nil
	case f.isRefused():
		return !strings.Contains(f.source, "."), nil
	case slices.ContainsFunc(p.nodes, meetsOthers):
		return true, nil
	case !p.hasRecentDelete:
		return false, nil
	}

	err := p.needDeletes(ctx, 0)
	return err == nil && !p.deletes.isEmpty(), err
}

// fetchLegacySegment returns the outcome of a load as far as its markers tell it.
func (l *loader) fetchLegacySegment(ctx context.Context, load legacyLoad) (*dmtv1.Segment, error) {
	ids := []contentID{deriveID("rejected", load.id), deriveID("reloaded", load.id), deriveID("counted", load.id)}
	for bit := range 64 {
		ids = append(ids, deriveID(fmt.Sprint("rejected bit ", bit), load.id))
	}
	known, err := l.fetchMarkers(ctx, ids)

	s := &dmtv1.Segment{End: uint64(load.end)}
	if known[ids[0]] && !known[ids[1]] {
		for bit, id := range ids[3:] {
			if known[id] {
				s.Refused |= 1 << bit
			}
		}
		s.IsInDoubt, s.Refused = !known[ids[2]], max(1, s.GetRefused())
	}
	return s, err
}

// adoptLegacyLoad enters the loads of 0.11.0 in the ledger, and then returns errChanged. It returns nil if there are none.
func (p *plan) adoptLegacyLoad(ctx context.Context) error {
	if may, err := p.mayHaveLegacyLoad(ctx); !may {
		return err
	}
	f := p.file
	found, err := p.findLegacyLoads(ctx, f)
	if len(found) == 0 {
		return err
	}

	// The serial 0 lets the deletes since the upgrade apply.
	if err := p.needDeletes(ctx, 0); err != nil {
		return err
	}
	p.serial = 0

	last := found[len(found)-1]
	p.loaded = &dmtv1.LoadedFile{Id: newFileID(), Rows: uint64(last.end), Content: last.content[:], CutContent: last.cutContent, AdoptedLine: uint64(last.line)}
	for _, load := range found {
		s, err := p.fetchLegacySegment(ctx, load)
		if err != nil {
			return err
		}

		// Most loads have no done marker. But each has finished the previous one before it began.
		if load.end == last.end && !load.isDone {
			start := uint64(knownRows(p.loaded))
			claim := &dmtv1.Claim{Producer: load.id[:], ClockMs: p.clockMs, ChunkValues: legacyChunkValues, Start: start, Runs: []uint64{s.GetEnd() - start}}
			sender := p.newSender(f, p.source, &dmtv1.LoadedFile{Claim: claim})
			if err := sender.resume(ctx); err != nil {
				return err
			}

			// Only a finished load has counted its rejections.
			if s.GetRefused() == 0 || s.GetIsInDoubt() {
				s.IsInDoubt = s.GetIsInDoubt() || sender.isInDoubt
				s.Refused += cli.Counts(sender.stats.Refused).Total() + min(1, sender.stats.InDoubt)
			}
		}
		p.loaded.Segments = append(p.loaded.Segments, s)
	}

	if err := p.coverRows(ctx, new(rowSetOfRuns(0, []uint64{uint64(last.end)}, last.end))); err != nil {
		return err
	}
	p.fileSpan = window.Span{}
	for _, n := range p.nodes {
		p.fileSpan = spanset.Enclosing(p.fileSpan, n.sent.Span)
	}
	p.loaded.AdoptedTo = p.fileSpan.To

	// A delete before the upgrade has no serial, so only an empty bucket shows it.
	keptFrom := cutoffOfRules(p.retentionRules, f.nodes[0].name, p.clockMs/1000+maxFutureSeconds)
	err = f.rows.each(ctx, 0, last.end, func(r *row) error {
		s := p.loaded.GetSegments()[segmentOf(p.loaded, r)]
		isMissing := p.isCoverable(r) && r.unix >= keptFrom && !spanset.Overlaps(p.nodes[r.node].filled, r.span())
		s.IsInDoubt = s.GetIsInDoubt() || isMissing && s.GetRefused() == 0 && p.deletes.newest(r) == 0
		return nil
	})
	if err != nil {
		return err
	}

	if _, err := p.claim(ctx); err != nil {
		return err
	}
	f.wasAdopted = true
	return errChanged
}
