package load

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/proto"

	dmtv1 "github.com/distributed-median-tracker/dmt/internal/api/dmt/v1"
	"github.com/distributed-median-tracker/dmt/storage"
)

const (
	// maxClaimRuns bounds the size of a claim. A load with more cannot be resumed.
	maxClaimRuns = 8192

	// maxEarlierContents is the number of shorter versions of a file that are recognised. Each takes 8 bytes.
	maxEarlierContents = 256
)

// source is a dmtv1.Source with the record that it was read from.
type source struct {
	*dmtv1.Source
	record *dmtv1.LoadRecord
}

func (f *loadFile) sourceID() uint64 { return xxhash.Sum64String("source " + f.metric + f.source) }

func decodeSource(record *dmtv1.LoadRecord) (source, error) {
	s := source{new(dmtv1.Source), record}
	return s, decodeRecord(record, s.Source)
}

func (l *loader) readSource(ctx context.Context, name string, id uint64) (source, error) {
	res, err := l.read(ctx, &dmtv1.ReadLoadsRequest{Name: name, RecordIds: []uint64{id}})
	if err != nil {
		return source{}, err
	}
	return decodeSource(res.GetRecords()[0])
}

// file returns the file with an ID, or nil.
func (s source) file(id uint32) *dmtv1.LoadedFile {
	if i := slices.IndexFunc(s.GetFiles(), func(f *dmtv1.LoadedFile) bool { return f.GetId() == id }); i >= 0 {
		return s.GetFiles()[i]
	}
	return nil
}

// remove removes the file with an ID.
func (s source) remove(id uint32) {
	s.Files = slices.DeleteFunc(s.Files, func(f *dmtv1.LoadedFile) bool { return f.GetId() == id })
}

// encode returns the new record, which is also the one that a further change replaces.
func (s *source) encode() *dmtv1.LoadRecord {
	for len(s.Files) > 1 && proto.Size(s.Source) >= storage.MaxMarkBytes {
		s.Files = s.Files[1:]
	}

	// Without its record, the missing rows of an unfinished load would pass for stored ones.
	s.record = encodeRecord(s.record, s.Source, s.GetIsOnlyNew() && !slices.ContainsFunc(s.GetFiles(), mayLackRows))
	return s.record
}

// knownRows returns the number of rows that the loads of a file have dealt with.
func knownRows(f *dmtv1.LoadedFile) int {
	if segments := f.GetSegments(); len(segments) > 0 {
		return int(segments[len(segments)-1].GetEnd())
	}
	return 0
}

// mayLackRows reports whether rows that the covers of a file stand for may never have been sent.
func mayLackRows(f *dmtv1.LoadedFile) bool {
	return f.GetClaim() != nil || knownRows(f) < int(f.GetRows()) || slices.ContainsFunc(f.GetSegments(), (*dmtv1.Segment).GetIsInDoubt)
}

func segmentOf(loaded *dmtv1.LoadedFile, r *row) int {
	i, _ := slices.BinarySearchFunc(loaded.GetSegments(), uint64(r.number), func(s *dmtv1.Segment, n uint64) int { return cmp.Compare(s.GetEnd(), n) })
	return i
}

// segmentTally counts rows of a segment.
type segmentTally struct{ deleted, inDoubt int }

// findOwn finds the longest loaded file that this one begins with, or else one that begins with it (rule 3).
func (p *plan) findOwn(ctx context.Context) error {
	f := p.file
	contentAt := map[int]contentID{f.rowCount: f.content}

	var ends []int
	for _, loaded := range p.source.GetFiles() {
		end := int(loaded.GetRows())
		if end < f.rowCount {
			ends = append(ends, end)
		}
		if end <= f.rowCount && loaded.GetCutContent() != nil && !bytes.Equal(loaded.GetContent(), f.content[:]) {
			ends = append(ends, end-1)
		}
	}

	slices.Sort(ends)
	hash, hashed := newContentHash(&f.rowNames, f.metric), 0
	for _, end := range ends {
		if err := f.rows.each(ctx, hashed, end, func(r *row) error { hash.add(r); return nil }); err != nil {
			return err
		}
		contentAt[end], hashed = hash.id(), end
	}

	for _, loaded := range p.source.GetFiles() {
		end := int(loaded.GetRows())
		whole, cut := contentAt[end], contentAt[end-1]
		isWhole := bytes.Equal(loaded.GetContent(), whole[:])
		isCut := !isWhole && end <= f.rowCount && bytes.Equal(loaded.GetCutContent(), cut[:])
		cutLine := 0
		if isCut {
			var err error
			if cutLine, err = f.findCutLine(ctx, loaded); err != nil {
				return err
			}
		}
		isLonger := slices.Contains(loaded.GetEarlierContents(), shortID(f.content))

		if (isWhole || cutLine > 0 || isLonger) && loaded.GetRows() > p.own.GetRows() {
			p.own, p.known = loaded, min(f.rowCount, knownRows(loaded))
			p.isOlderCopy = end > f.rowCount
			p.cutLine = cutLine
		}
	}
	return nil
}

// findCutLine returns the line that has completed the last one of a loaded file. It returns 0 if that was complete, and has
// moved down to make room for a row of another node or time.
func (f *loadFile) findCutLine(ctx context.Context, loaded *dmtv1.LoadedFile) (line int, err error) {
	var inPlace row
	err = f.rows.each(ctx, int(loaded.GetRows())-1, f.rowCount, func(r *row) error {
		if inPlace.number == 0 {
			inPlace, line = *r, r.line
		} else if r.line != inPlace.line && r.lineHash == loaded.GetCutLine() && (r.node != inPlace.node || r.unix != inPlace.unix) {
			line = 0
		}
		return nil
	})
	return line, err
}

func newFileID() uint32 { return 1 + rand.Uint32N(math.MaxUint32) }

// describeLoadedFile returns the record of the file once all of it has been dealt with.
func (p *plan) describeLoadedFile() *dmtv1.LoadedFile {
	f := p.file
	loaded := &dmtv1.LoadedFile{Id: newFileID(), HasOriginalLines: p.listsCorrected}
	if p.own != nil {
		loaded = proto.CloneOf(p.own)
		loaded.HasOriginalLines = loaded.GetHasOriginalLines() && p.listsCorrected
	}
	loaded.Segments = p.newSegments()
	if p.isOlderCopy {
		return loaded
	}

	if p.own != nil && int(p.own.GetRows()) < f.rowCount {
		earlier := append(loaded.EarlierContents, shortID(contentID(p.own.GetContent())))
		loaded.EarlierContents = earlier[max(0, len(earlier)-maxEarlierContents):]
	}
	loaded.Rows = uint64(f.rowCount)
	loaded.Content = f.content[:]
	loaded.CutContent, loaded.CutLine = f.cutContent, f.cutLineHash

	// The ledger does not know which corrections an earlier release has loaded.
	if f.RecordedSource() == "" {
		isAdopted := func(line uint32) bool { return line > 0 && uint64(line) <= loaded.GetAdoptedLine() }
		loaded.InvalidLines = slices.DeleteFunc(slices.Clone(f.invalidLines), isAdopted)
	}
	return loaded
}

// newSegments gives the present serial to each segment whose deleted rows are all dealt with.
func (p *plan) newSegments() (segments []*dmtv1.Segment) {
	add := func(s *dmtv1.Segment) {
		if n := len(segments); n > 0 && segments[n-1].GetSerial() == s.GetSerial() && segments[n-1].GetIsInDoubt() == s.GetIsInDoubt() {
			s.Refused += segments[n-1].GetRefused()
			segments = segments[:n-1]
		}
		segments = append(segments, s)
	}

	start := 0
	for i, old := range p.own.GetSegments() {
		s, end := proto.CloneOf(old), min(p.known, int(old.GetEnd()))
		if start < end && (p.segments[i].deleted == 0 || p.args.loadAgain && !p.file.isRefused()) {
			renewed := &dmtv1.Segment{End: uint64(end), Serial: p.serial, IsInDoubt: p.segments[i].inDoubt > 0}
			if p.segments[i].deleted < end-start {
				renewed.Refused, s.Refused = s.GetRefused(), 0
			}
			add(renewed)
			start = end
		}
		if start < int(s.GetEnd()) {
			add(s)
		}
		start = int(s.GetEnd())
	}

	// The new rows stay apart, so that a doubt about them concerns no others.
	if p.known < p.file.rowCount {
		segments = append(segments, &dmtv1.Segment{End: uint64(p.file.rowCount), Serial: p.serial})
	}
	return segments
}

// maxChunkValues holds ten seconds of 13,000 nodes with a value a second. With fewer, such a file needs several sketches for
// each node and bucket. With more, a load of many series takes more memory.
const maxChunkValues = 1 << 17

func (p *plan) newClaim() *dmtv1.Claim {
	runs := p.send.runs()
	producer := deriveID(fmt.Sprint("claim ", p.serial, p.send.start, runs, maxChunkValues), p.file.content)
	claim := &dmtv1.Claim{
		Producer: producer[:], ClockMs: p.clockMs, Serial: p.serial, ChunkValues: maxChunkValues,
		Start: uint64(p.send.start), ForgetsFile: p.leavesOut,
	}
	if len(runs) <= maxClaimRuns {
		claim.Runs = runs
	}
	return claim
}

// refusedBefore returns the number of the file's values that the cluster has rejected in earlier loads.
func (p *plan) refusedBefore() (values uint64) {
	start := 0
	for i, s := range p.own.GetSegments() {
		if start < p.known && !s.GetIsInDoubt() && p.segments[i].deleted < int(s.GetEnd())-start {
			values += s.GetRefused()
		}
		start = int(s.GetEnd())
	}
	return values
}

// endsBy reports whether all rows of a claim are known to be among the first ones.
func endsBy(claim *dmtv1.Claim, rowCount int) bool {
	end := claim.GetStart()
	for _, length := range claim.GetRuns() {
		end += length
	}
	return end > claim.GetStart() && end <= uint64(rowCount)
}
