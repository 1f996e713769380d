package stream

import "slices"

// A stream's key can change while its process keeps running. That happens when the process gains or
// loses resource attributes, and when a relay overwrites its host name. A checkpoint written at
// cluster format 1 has another key too. A stream without a checkpoint therefore looks for one under
// such earlier keys, and adopts it.
//
// The checkpoint moves to the new key in the same commit as the point's values, so that the
// process always has exactly one checkpoint.

// maxFamilyScan limits how many streams are examined in the search for a checkpoint under an
// earlier key. Beyond the limit, a sender that gains attributes is not recognised.
//
// The candidates are the streams that differ only in their sender's attributes. They are numerous
// only if many senders without an instance ID have the same start time. A larger limit slows the
// first exports of such senders.
const maxFamilyScan = 2048

// The first two exports of a process may race and have different attributes. Each could then create
// a stream, and the process would be counted twice. To prevent that, streams with the same
// Identity.Family are created one at a time, by a compare-and-swap on their number.
//
// maxGuardedFamilySize is the number of such streams at which this guard is switched off. A larger
// value causes more retries when a whole fleet starts at the same time.
const maxGuardedFamilySize = 8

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
	isRelated := func(other *Sender) bool {
		return isProperSubsetOrSuperset(other.Attributes, id.Sender.Attributes) || id.differsOnlyInHost(other.Attributes)
	}
	if slices.ContainsFunc(s.newSendersByFamilyHash[id.Family], isRelated) || slices.ContainsFunc(s.newSendersByFamilyHash[id.BareFamily], isRelated) {
		return ErrDeferred
	}
	for _, m := range relatives {
		if adopted, err := st.adoptIfSameProcess(m, p); adopted || err != nil {
			return err
		}
	}
	if id.LegacyKey == id.Key {
		return nil
	}
	return st.adoptFormat1Checkpoint(p)
}

// adoptIfSameProcess moves the checkpoint of the stream m to this stream, and reports whether it
// did. Both streams must appear to come from the same process. In particular, the attributes of one
// sender must be a subset of the other sender's attributes, or differ only in the host name.
func (st *Stream) adoptIfSameProcess(m Ref, p Point) (bool, error) {
	other, err := st.session.loadSender(m.Sender)
	if err != nil {
		return false, err
	}
	isRelayed := st.id.differsOnlyInHost(other.attributeHashes)
	if !isRelayed && !isProperSubsetOrSuperset(other.attributeHashes, st.id.Sender.Attributes) {
		return false, nil
	}
	stored, err := st.session.readMark(m.Key)
	if err != nil {
		return false, err
	}
	if stored == nil {
		return false, ErrDeferred // another request has just moved the checkpoint
	}
	_, body := Split(stored)
	if p.Cumulative {
		processes, err := decodeProcessStates(body)
		if err != nil || !processes[0].mayBeSameProcess(p) {
			return false, err
		}
	}
	st.oldCheckpointRemoval = &Write{Key: m.Key, Before: stored}
	if isRelayed {
		st.previousSender = &other.senderRecord
	}
	return true, st.state.load(stored)
}

// differsOnlyInHost reports whether the attributes of another sender equal those of the stream's
// sender, except for the host name. Forked workers may share an instance ID, but differ in process.pid.
func (id *Identity) differsOnlyInHost(other []uint32) bool {
	if id.HostAttribute == 0 || len(other) == 0 || len(other) != len(id.Sender.Attributes) || slices.Contains(other, id.HostAttribute) {
		return false
	}
	return !slices.ContainsFunc(id.Sender.Attributes, func(a uint32) bool { return a != id.HostAttribute && !slices.Contains(other, a) })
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
		st.state.checkpointBody, st.oldCheckpointRemoval = stored, source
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
	st.state.checkpointBody, st.oldCheckpointRemoval = encodeProcessStates(processes[i:i+1]), source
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
	return err == nil && (p.At < r.lastPointAt || c.mayBeLaterStateOf(r.lastHistogram)) &&
		(p.At > r.lastPointAt || r.lastHistogram.mayBeLaterStateOf(c))
}
