package archive

import (
	"errors"
	"slices"
	"testing"

	"github.com/distributed-median-tracker/dmt/internal/telemetry/layout"
)

func TestHashes_KeepAllNumbersOfACollision(t *testing.T) {
	const low, high Hash = 1<<32 | 9, 1<<63 | 1
	f := newFile(t)
	f.update(func(a Archive) {
		for _, name := range []HashedName{{high, 7}, {low, 300}, {high, 0}, {high, 7}} {
			must(t, a.AddHash(KindMetric, name))
		}
		must(t, a.AddHash(KindNode, HashedName{high, 8}))
	})

	f.view(func(a Archive) {
		for hash, want := range map[Hash][]uint32{high: {7, 0}, low: {300}, low + 1: nil} {
			if got, err := a.FindHash(KindMetric, hash); err != nil || !slices.Equal(got, want) {
				t.Errorf("FindHash(%x) = %v, %v, want %v", hash, got, err, want)
			}
		}

		var got []HashedName
		err := a.EachHash(KindMetric, func(name HashedName) error {
			got = append(got, name)
			return nil
		})
		if want := []HashedName{{low, 300}, {high, 7}, {high, 0}}; err != nil || !slices.Equal(got, want) {
			t.Errorf("EachHash visits %v, %v, want %v", got, err, want)
		}

		calls, stop := 0, errors.New("stop")
		err = a.EachHash(KindMetric, func(HashedName) error {
			if calls++; calls == 2 {
				return stop
			}
			return nil
		})
		if !errors.Is(err, stop) || calls != 2 {
			t.Errorf("EachHash = %v after %d calls, want the error of the second", err, calls)
		}
	})
}

func TestHashOfLayoutKey_EqualsThatOfTheName(t *testing.T) {
	const name = `m{a="x"}`
	if got, want := HashOfLayoutKey(layout.Key(name)), HashOf(name); got != want {
		t.Errorf("HashOfLayoutKey = %x, want %x", got, want)
	}
}
