package stream

import "slices"

// A stream's key can change while its process keeps running. That happens when the cluster is
// upgraded from format 1, and when the process gains or loses resource attributes. A stream without
// a checkpoint therefore looks for its checkpoint under such earlier keys, and adopts it. The
// checkpoint moves to the new key in the same commit as the point's values, so that the process
// always has exactly one checkpoint.

// maxFamilyScan limits the search for a new stream's checkpoint under another key. The search
// examines at most this many streams that differ from the new stream only in their sender's
// attributes. There are many such streams only if many senders without an instance ID have the same
// start time. A larger limit slows their first exports. Beyond the limit, a sender that gains
// attributes is not recognised.
const maxFamilyScan = 2048

// maxSerializedFamilySize guards against counting a process twice when its first two exports race
// and have different attributes. Streams that differ only in their sender's attributes are created
// one at a time, using a compare-and-swap on their number. Once this many such streams exist, the
// guard is switched off. A larger value causes more retries when a whole fleet starts at the same
// time.
const maxSerializedFamilySize = 8

// adoptCheckpoint looks for the stream's checkpoint under other keys, and takes it over if found.
func (st *Stream) adoptCheckpoint(p Point) error {
	s, id := st.session, st.id
	var relatives []Ref
	if id.Family != 0 {
		relatives, st.numStreamsInFamily = s.store.StreamFamily(id.Family, maxFamilyScan)
	}
	if id.BareFamily != 0 {
		bare, _ := s.store.StreamFamily(id.BareFamily, maxFamilyScan)
		relatives = append(relatives, bare...)
	}
	isRelated := func(other *Sender) bool { return isProperSubsetOrSuperset(other.Attributes, id.Sender.Attributes) }
	if slices.ContainsFunc(s.newStreamSendersByFamilyHash[id.Family], isRelated) || slices.ContainsFunc(s.newStreamSendersByFamilyHash[id.BareFamily], isRelated) {
		return ErrDeferred
	}
	for _, m := range relatives {
		if adopted, err := st.adoptCheckpointIfSameProcess(m, p); adopted || err != nil {
			return err
		}
	}
	if id.LegacyKey == id.Key {
		return nil
	}
	return st.adoptFormat1Checkpoint(p)
}

// adoptCheckpointIfSameProcess moves the checkpoint of the stream m to this stream, if both appear
// to come from the same process. That requires one sender's attributes to be a subset of the
// other's. It reports whether it moved the checkpoint.
func (st *Stream) adoptCheckpointIfSameProcess(m Ref, p Point) (bool, error) {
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
		processes, err := decodeProcessStates(body)
		if err != nil || !processes[0].mayBeSameProcess(p) {
			return false, err
		}
	}
	st.state.Header, st.state.checkpointBody, st.deleteOldCheckpoint = header, body, &Write{Key: m.Key, Before: stored}
	return true, nil
}

// adoptFormat1Checkpoint moves the stream's state out of a checkpoint written at cluster format 1.
// Such a checkpoint can hold several process start times, whereas later formats have one checkpoint
// per start time. Only the state for the start time of p is moved.
func (st *Stream) adoptFormat1Checkpoint(p Point) error {
	stored, err := st.session.readMark(st.id.LegacyKey)
	if err != nil || stored == nil {
		return err
	}
	source := &Write{Key: st.id.LegacyKey, Before: stored}
	if !p.Cumulative {
		st.state.checkpointBody, st.deleteOldCheckpoint = stored, source
		return nil
	}
	processes, err := decodeProcessStates(stored)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(processes, func(r processState) bool { return r.startedAt == p.Start })
	if i < 0 || p.Start != 0 && !processes[i].mayBeSameProcess(p) {
		return nil
	}
	st.state.checkpointBody, st.deleteOldCheckpoint = encodeProcessStates(processes[i:i+1]), source
	if processes = slices.Delete(processes, i, i+1); len(processes) > 0 {
		source.After = encodeProcessStates(processes)
	}
	return nil
}

// mayBeSameProcess reports whether p and the last point of r can come from the same process. That
// requires the later of the two points to contain all values of the earlier point.
func (r processState) mayBeSameProcess(p Point) bool {
	if p.End {
		return true
	}
	c, err := newHistogram(p)
	return err == nil && (p.At < r.lastPointAt || c.contains(r.lastHistogram)) && (p.At > r.lastPointAt || r.lastHistogram.contains(c))
}
