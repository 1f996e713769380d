package stream

import "slices"

// A stream without a checkpoint may continue one that is stored under another key: its
// key of cluster format 1, or that of the same process with more or fewer attributes. The
// state then moves to the new key in the same commit as the point's values, so exactly
// one checkpoint ever speaks for the process.

// maxFamily bounds the members of a family that a new stream examines. A family is large
// only where many senders without an instance ID have the same start time. A larger bound
// makes their first exports slower; beyond it, added attributes go unrecognised.
const maxFamily = 2048

// maxGuardedFamily is the size up to which a family admits one new stream at a time. With
// a larger one, a fleet that starts at one instant retries its first exports more often.
// Beyond it, a process is counted twice if its first two exports race with different
// attributes.
const maxGuardedFamily = 8

// adopt looks for the state of a stream under other keys.
func (st *Stream) adopt(p Point) error {
	s, id := st.session, st.id
	var relatives []Member
	if id.Family != 0 {
		relatives, st.familySize = s.store.StreamFamily(id.Family, maxFamily)
	}
	if id.BareFamily != 0 {
		bare, _ := s.store.StreamFamily(id.BareFamily, maxFamily)
		relatives = append(relatives, bare...)
	}
	isRelated := func(other *Sender) bool { return nested(other.Attributes, id.Sender.Attributes) }
	if slices.ContainsFunc(s.families[id.Family], isRelated) || slices.ContainsFunc(s.families[id.BareFamily], isRelated) {
		return ErrDeferred
	}
	for _, m := range relatives {
		if adopted, err := st.adoptRelative(m, p); adopted || err != nil {
			return err
		}
	}
	if id.Legacy == id.Key {
		return nil
	}
	return st.adoptLegacy(p)
}

// adoptRelative takes over the checkpoint of a family member if it is of the same process.
func (st *Stream) adoptRelative(m Member, p Point) (bool, error) {
	other, err := st.session.sender(m.Sender)
	if err != nil || !nested(other.attributes, st.id.Sender.Attributes) {
		return false, err
	}
	stored, err := st.session.read(m.Key)
	if err != nil {
		return false, err
	}
	if stored == nil {
		return false, ErrDeferred // it has just moved
	}
	header, body := Split(stored)
	if p.Cumulative {
		runs, err := decodeRuns(body)
		if err != nil || !runs[0].fits(p) {
			return false, err
		}
	}
	st.state.Header, st.state.body, st.source = header, body, &Write{Key: m.Key, Before: stored}
	return true, nil
}

// adoptLegacy takes over the stream's part of a checkpoint of format 1. That holds all
// runs of a cumulative stream, which now have a checkpoint each.
func (st *Stream) adoptLegacy(p Point) error {
	stored, err := st.session.read(st.id.Legacy)
	if err != nil || stored == nil {
		return err
	}
	source := &Write{Key: st.id.Legacy, Before: stored}
	if !p.Cumulative {
		st.state.body, st.source = stored, source
		return nil
	}
	runs, err := decodeRuns(stored)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(runs, func(r run) bool { return r.start == p.Start })
	if i < 0 || p.Start != 0 && !runs[i].fits(p) {
		return nil
	}
	st.state.body, st.source = encodeRuns(runs[i:i+1]), source
	if runs = slices.Delete(runs, i, i+1); len(runs) > 0 {
		source.After = encodeRuns(runs)
	}
	return nil
}

// fits reports whether a point can be of the same process as the run: the later of the
// two contains all values of the earlier one.
func (r run) fits(p Point) bool {
	if p.End {
		return true
	}
	c, err := newCounts(p)
	return err == nil && (p.At < r.at || c.holds(r.counts)) && (p.At > r.at || r.counts.holds(c))
}
