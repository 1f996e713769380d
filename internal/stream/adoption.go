package stream

import "slices"

// A stream without a checkpoint may continue a stream that is stored under another key. The other
// key is either the stream's own key from cluster format 1, or the key of the same process with
// more or fewer resource attributes. The stream then adopts that checkpoint. The checkpoint moves
// to the new key in the same commit as the point's values, so that the process always has exactly
// one checkpoint.

// maxFamilyScan limits how many streams a new stream examines for a checkpoint to adopt. The
// candidates are its family: the streams that differ from it only in their senders' attributes. A
// family is large only if many senders without an instance ID have the same start time. A larger
// limit slows their first exports. Beyond the limit, a sender that gains attributes is not
// recognised.
const maxFamilyScan = 2048

// maxSerializedFamilySize applies to a family: the streams that differ only in their senders'
// attributes. Until a family has this many streams, its new streams are committed one at a time, by
// compare-and-swap on their number. A larger value causes more retries when a whole fleet starts at
// the same time. Beyond this size, a process is counted twice if its first two exports race and
// have different attributes.
const maxSerializedFamilySize = 8

// adoptCheckpoint looks for the stream's checkpoint under other keys, and takes it over if found.
func (st *Stream) adoptCheckpoint(p Point) error {
	s, id := st.session, st.id
	var relatives []Ref
	if id.Family != 0 {
		relatives, st.familySize = s.store.StreamFamily(id.Family, maxFamilyScan)
	}
	if id.BareFamily != 0 {
		bare, _ := s.store.StreamFamily(id.BareFamily, maxFamilyScan)
		relatives = append(relatives, bare...)
	}
	isRelated := func(other *Sender) bool { return isProperSubsetOrSuperset(other.Attributes, id.Sender.Attributes) }
	if slices.ContainsFunc(s.newSendersByFamily[id.Family], isRelated) || slices.ContainsFunc(s.newSendersByFamily[id.BareFamily], isRelated) {
		return ErrDeferred
	}
	for _, m := range relatives {
		if adopted, err := st.adoptRelatedCheckpoint(m, p); adopted || err != nil {
			return err
		}
	}
	if id.LegacyKey == id.Key {
		return nil
	}
	return st.adoptFormat1Checkpoint(p)
}

// adoptRelatedCheckpoint takes over the checkpoint of the stream m, and reports whether it did. It
// does so if m appears to come from the same process, with a subset or superset of the sender's
// attributes.
func (st *Stream) adoptRelatedCheckpoint(m Ref, p Point) (bool, error) {
	other, err := st.session.loadSender(m.Sender)
	if err != nil || !isProperSubsetOrSuperset(other.attributeHashes, st.id.Sender.Attributes) {
		return false, err
	}
	stored, err := st.session.readMark(m.Key)
	if err != nil {
		return false, err
	}
	if stored == nil {
		return false, ErrDeferred // another request has just moved the checkpoint
	}
	header, body := Split(stored)
	if p.Cumulative {
		runs, err := decodeRuns(body)
		if err != nil || !runs[0].mayBeSameProcess(p) {
			return false, err
		}
	}
	st.state.Header, st.state.checkpointBody, st.adoptedKeyRemoval = header, body, &Write{Key: m.Key, Before: stored}
	return true, nil
}

// adoptFormat1Checkpoint takes over the stream's part of a checkpoint from cluster format 1. That format
// stores the points of all start times of a cumulative stream together, whereas later formats have
// one checkpoint per start time.
func (st *Stream) adoptFormat1Checkpoint(p Point) error {
	stored, err := st.session.readMark(st.id.LegacyKey)
	if err != nil || stored == nil {
		return err
	}
	source := &Write{Key: st.id.LegacyKey, Before: stored}
	if !p.Cumulative {
		st.state.checkpointBody, st.adoptedKeyRemoval = stored, source
		return nil
	}
	runs, err := decodeRuns(stored)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(runs, func(r processRun) bool { return r.startedAt == p.Start })
	if i < 0 || p.Start != 0 && !runs[i].mayBeSameProcess(p) {
		return nil
	}
	st.state.checkpointBody, st.adoptedKeyRemoval = encodeRuns(runs[i:i+1]), source
	if runs = slices.Delete(runs, i, i+1); len(runs) > 0 {
		source.After = encodeRuns(runs)
	}
	return nil
}

// mayBeSameProcess reports whether p and the last point of r can come from the same process. That
// requires the later of the two points to contain all values of the earlier point.
func (r processRun) mayBeSameProcess(p Point) bool {
	if p.End {
		return true
	}
	c, err := newHistogram(p)
	return err == nil && (p.At < r.lastPointAt || c.contains(r.lastHistogram)) && (p.At > r.lastPointAt || r.lastHistogram.contains(c))
}
