package removalstep

import (
	"encoding/hex"
	"math"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

func parse(b []byte) (*Step, error) {
	r := binread.Reader{Rest: b}
	s := Read(&r)
	return s, r.Done()
}

func TestStep_HasAFixedEncoding(t *testing.T) {
	s := &Step{Command: 9, Metrics: []uint32{3, 4, 300}, Remaining: 2, StoredFrom: -60}
	b := s.Append(nil)
	if got, want := hex.EncodeToString(b), "090277030300a702"; got != want {
		t.Errorf("Append = %s, want %s", got, want)
	}
	if got, err := parse(b); err != nil || !reflect.DeepEqual(got, s) {
		t.Errorf("Read = %+v, %v, want %+v", got, err, s)
	}
}

func TestRead_RejectsStepsBeyondTheLimits(t *testing.T) {
	tooMany := make([]uint32, MaxMetrics+1)
	for i := range tooMany {
		tooMany[i] = uint32(i)
	}

	for name, s := range map[string]Step{
		"too many metrics":  {Metrics: tooMany},
		"number of a total": {Metrics: []uint32{math.MaxInt32, math.MaxInt32 + 1}},
		"time out of range": {StoredFrom: window.MaxTime + 1},
	} {
		if _, err := parse(s.Append(nil)); err == nil {
			t.Errorf("%s: Read succeeds, want an error", name)
		}
	}
}

func FuzzRead(f *testing.F) {
	f.Add((&Step{Command: 9, Metrics: []uint32{3, 4, 300}, Remaining: 2}).Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := parse(b)
		if err != nil {
			return
		}
		if again, err := parse(s.Append(nil)); err != nil || !reflect.DeepEqual(again, s) {
			t.Errorf("%+v is read back as %+v, %v", s, again, err)
		}
	})
}
