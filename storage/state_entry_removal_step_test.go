package storage

import (
	"encoding/hex"
	"math"
	"reflect"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/base/binread"
	"github.com/distributed-median-tracker/dmt/window"
)

func parseRemovalStep(b []byte) (*RemovalStep, error) {
	r := binread.Reader{Rest: b}
	s := ReadRemovalStep(&r)
	return s, r.Done()
}

func TestRemovalStep_HasAFixedEncoding(t *testing.T) {
	s := &RemovalStep{Command: 9, Metrics: []uint32{3, 4, 300}, Remaining: 2, StoredFrom: -60}
	b := s.Append(nil)
	if got, want := hex.EncodeToString(b), "090277030300a702"; got != want {
		t.Errorf("Append = %s, want %s", got, want)
	}
	if got, err := parseRemovalStep(b); err != nil || !reflect.DeepEqual(got, s) {
		t.Errorf("ReadRemovalStep = %+v, %v, want %+v", got, err, s)
	}
}

func TestReadRemovalStep_RejectsStepsBeyondTheLimits(t *testing.T) {
	tooMany := make([]uint32, MaxStepMetrics+1)
	for i := range tooMany {
		tooMany[i] = uint32(i)
	}

	for name, s := range map[string]RemovalStep{
		"too many metrics":  {Metrics: tooMany},
		"number of a total": {Metrics: []uint32{math.MaxInt32, math.MaxInt32 + 1}},
		"time out of range": {StoredFrom: window.MaxTime + 1},
	} {
		if _, err := parseRemovalStep(s.Append(nil)); err == nil {
			t.Errorf("%s: ReadRemovalStep succeeds, want an error", name)
		}
	}
}

func FuzzReadRemovalStep(f *testing.F) {
	f.Add((&RemovalStep{Command: 9, Metrics: []uint32{3, 4, 300}, Remaining: 2}).Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := parseRemovalStep(b)
		if err != nil {
			return
		}
		if again, err := parseRemovalStep(s.Append(nil)); err != nil || !reflect.DeepEqual(again, s) {
			t.Errorf("%+v is read back as %+v, %v", s, again, err)
		}
	})
}
