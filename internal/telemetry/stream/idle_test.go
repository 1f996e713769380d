package stream

import "testing"

func TestIdle_NeedsASettledStreamAndNoEffect(t *testing.T) {
	var (
		st Stream
		r  Result
		c  Change
	)
	f := func(name string, want bool, edit func()) {
		t.Helper()
		st = Stream{session: newFakeStore(t).session()}
		r, c = Result{Verdict: Repeated, checkpointAt: at(15)}, Change{}
		edit()
		if _, got := st.Idle(new(cumulativePoint(0, 30, 1)), &r, c); got != want {
			t.Errorf("%s: Idle = %v, want %v", name, got, want)
		}
	}

	f("settled", true, func() {})
	f("held values", false, func() { st.state.evidence.held.kind = heldForSibling })
	f("doubt", false, func() { st.state.evidence.doubtedAt = at(1) })
	f("another counter", false, func() { st.state.evidence.otherSince = at(1) })
	f("ended", false, func() { st.state.EndedMs = ceilMs(at(40)) })
	f("superseded", false, func() { r.Verdict = Superseded })
	f("another sum", false, func() { r.otherSum = new(summary) })
	f("a retry", false, func() { r.checkpointAt = at(30) })
	f("a write", false, func() { c.Writes = make([]Write, 1) })
}
